# MLflow: a client container creates the bucket once the server is healthy.
services:
  minio:
    image: ${IMAGE}
    command: server /data --console-address ":9001"
    environment: {MINIO_ROOT_USER: minio, MINIO_ROOT_PASSWORD: minio123}
    volumes: ["objects:/data"]
    healthcheck:
      test: [CMD, curl, -f, "http://localhost:9000/minio/health/live"]
      timeout: 3s
  setup:
    image: ${IMAGE}
    depends_on:
      minio: {condition: service_healthy}
    entrypoint:
      - /bin/sh
      - -ec
      - |
        mc alias set store http://minio:9000 minio minio123
        mc mb --ignore-existing store/mlflow
volumes:
  objects:
