# Bitnami's image: no command, its own data path and user, and buckets from a variable.
services:
  minio:
    image: ${IMAGE}
    user: "1001"
    environment:
      MINIO_ROOT_USER: minio
      MINIO_ROOT_PASSWORD: miniosecret
      MINIO_DEFAULT_BUCKETS: assets,media:download
    volumes: ["objects:/bitnami/minio/data"]
    healthcheck:
      test: [CMD, curl, -f, "http://localhost:9000/minio/health/live"]
volumes:
  objects:
