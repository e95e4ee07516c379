# Supabase's S3 storage: a folder of the host, and a client container that waits for `mc ready`.
services:
  minio:
    image: ${IMAGE}
    command: server --console-address ":9001" /data
    environment: {MINIO_ROOT_USER: supa-storage, MINIO_ROOT_PASSWORD: secret1234}
    volumes: ["${FOLDER}/volumes/storage:/data:z"]
    healthcheck: {test: [CMD, mc, ready, local], timeout: 10s}
  setup:
    image: ${IMAGE}
    depends_on:
      minio: {condition: service_healthy}
    entrypoint:
      - /bin/sh
      - -ec
      - |
        mc alias set store http://minio:9000 supa-storage secret1234
        mc mb --ignore-existing store/stub
