# Iceberg's Spark quick start: no volume, virtual-host requests, and a public bucket.
services:
  minio:
    image: ${IMAGE}
    command: [server, /data, --console-address, ":9001"]
    environment: {MINIO_ROOT_USER: admin, MINIO_ROOT_PASSWORD: password, MINIO_DOMAIN: minio}
    networks:
      default:
        aliases: [warehouse.minio]
  setup:
    image: ${IMAGE}
    depends_on: [minio]
    entrypoint:
      - /bin/sh
      - -ec
      - |
        until mc config host add store http://minio:9000 admin password; do sleep 1; done
        mc rm -r --force store/warehouse || true
        mc mb store/warehouse
        mc anonymous set public store/warehouse
        curl -fsS -X PUT --data-binary table http://warehouse.minio:9000/by-host
        [ "$$(mc cat store/warehouse/by-host)" = table ]
