# Loki's chart, which includes MinIO's: the one pod of its StatefulSet, and the job that runs after the installation.
# The drives are URLs, the user has no passwd entry, and the certificate folder does not exist.
services:
  minio:
    image: ${IMAGE}
    hostname: loki-minio-0
    user: "1000:1000"
    entrypoint:
      - /bin/sh
      - -ce
      - >-
        /usr/bin/docker-entrypoint.sh minio server http://loki-minio-{0...0}.loki-minio-svc.default.svc/export-{0...1}
        -S /etc/minio/certs/ --address :9000 --console-address :9001
    environment:
      MINIO_ROOT_USER: enterprise-logs
      MINIO_ROOT_PASSWORD: supersecret
      MINIO_PROMETHEUS_AUTH_TYPE: public
      KUBERNETES_SERVICE_HOST: kubernetes.invalid
    volumes: ["export-0:/export-0", "export-1:/export-1"]
    networks:
      default:
        aliases: [loki-minio-0.loki-minio-svc.default.svc]
  setup:
    image: ${IMAGE}
    depends_on: [minio]
    entrypoint:
      - /bin/sh
      - -ec
      - |
        until mc alias set store http://minio:9000 enterprise-logs supersecret; do sleep 1; done
        for bucket in chunks ruler admin; do
          mc stat store/$$bucket || mc mb store/$$bucket
          mc anonymous set none store/$$bucket
        done
        printf 'console\nconsole123\n' | mc admin user add store
        mc admin policy attach store consoleAdmin --user=console || mc admin user info store console | grep consoleAdmin
volumes:
  export-0:
  export-1:
