# Milvus, standalone: the command begins with `minio`, and the credentials have their old names.
services:
  minio:
    image: ${IMAGE}
    command: minio server /minio_data --console-address ":9001"
    environment: {MINIO_ACCESS_KEY: minioadmin, MINIO_SECRET_KEY: minioadmin}
    volumes: ["${FOLDER}/volumes/minio:/minio_data"]
    healthcheck:
      test: [CMD, curl, -f, "http://localhost:9000/minio/health/live"]
