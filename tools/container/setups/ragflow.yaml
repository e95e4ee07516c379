# RAGFlow: all services share one environment file, so the server also sees variables that are meant for its clients.
services:
  minio:
    image: ${IMAGE}
    command: server --console-address ":9001" /data
    environment:
      MINIO_ROOT_USER: rag_flow
      MINIO_ROOT_PASSWORD: infini_rag_flow
      MINIO_HOST: minio
      MINIO_PORT: 9000
      MINIO_CONSOLE_PORT: 9001
      MINIO_USER: rag_flow
      MINIO_PASSWORD: infini_rag_flow
      TZ: Asia/Shanghai
    volumes: ["objects:/data"]
    healthcheck:
      test: [CMD, curl, -f, "http://localhost:9000/minio/health/live"]
volumes:
  objects:
