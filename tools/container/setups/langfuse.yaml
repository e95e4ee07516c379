# Langfuse: a shell replaces the entry point, and creates the bucket as a folder.
services:
  minio:
    image: ${IMAGE}
    entrypoint: sh
    command: -c 'mkdir -p /data/langfuse && minio server --address ":9000" --console-address ":9001" /data'
    environment: {MINIO_ROOT_USER: minio, MINIO_ROOT_PASSWORD: miniosecret}
    ports: ["9090:9000"]
    volumes: ["objects:/data"]
    healthcheck: {test: [CMD, mc, ready, local], timeout: 5s}
volumes:
  objects:
