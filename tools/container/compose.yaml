# One node with four drives. In this directory: BASALT_ROOT_USER=… BASALT_ROOT_PASSWORD=… docker compose up --detach
#
# The drives share one volume here. For redundancy, mount a separate disk owned by user 65532 at each path: /mnt/drive1:/data/drive1
name: basalt

services:
  basalt:
    image: localhost/basalt:minimal
    pull_policy: build
    build:
      context: ../..
      dockerfile: tools/container/Containerfile
    command: server --console-address :9001 /data/drive{1...4}
    environment:
      BASALT_ROOT_USER: ${BASALT_ROOT_USER:?3 characters or more}
      BASALT_ROOT_PASSWORD: ${BASALT_ROOT_PASSWORD:?8 characters or more}
    ports:
      - 9000:9000
      - 9001:9001
    volumes:
      - data:/data
    healthcheck:
      test: [CMD, basalt, ready, --timeout, 3s]
      interval: 10s
      timeout: 5s
    read_only: true
    cap_drop: [ALL]
    security_opt:
      - no-new-privileges:true
      # Allows io_uring, which needs less CPU than the fallback under the default profile:
      # - seccomp=./seccomp.json
    # Lets io_uring send large objects without a copy:
    # ulimits: {memlock: -1}
    stop_grace_period: 2m
    restart: unless-stopped

volumes:
  data:
