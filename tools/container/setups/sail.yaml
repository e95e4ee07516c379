# Laravel Sail: the volume is mounted below the image's own, and the console has another port.
services:
  minio:
    image: ${IMAGE}
    command: minio server /data/minio --console-address ":8900"
    environment: {MINIO_ROOT_USER: sail, MINIO_ROOT_PASSWORD: password}
    volumes: ["objects:/data/minio"]
    healthcheck:
      test: [CMD, curl, -f, "http://localhost:9000/minio/health/live"]
      timeout: 5s
volumes:
  objects:
