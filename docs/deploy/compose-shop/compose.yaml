# The example shop on one machine, at http://localhost:8080. See docs/operating/containers.md.
name: shop
x-container: &container
  build: {context: ../../.., dockerfile: docs/deploy/container/shop.Containerfile}
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  restart: unless-stopped
  stop_grace_period: 30s
# `z` lets containers read the file on hosts with SELinux.
x-grid: &grid ./grid.toml:/etc/chatroom/grid.toml:ro,z
services:
  server:
    <<: *container
    command: [serve, --grid, /etc/chatroom/grid.toml, --id, "0"]
    volumes: [*grid, "state:/state"]
    networks:
      # The application finds its server at the IP address in grid.toml.
      default: {ipv4_address: 172.29.80.2}
    ports: ["127.0.0.1:9110:9100"]
    healthcheck:
      # The server is not ready without the application, which waits for this check.
      test: [CMD, chatroom, health, --live, "127.0.0.1:9100"]
      interval: 5s
      start_period: 5m
  app:
    <<: *container
    command:
      - run
      - /app/webshop/main.py
      - --static=/app/webshop/static
      - --grid=/etc/chatroom/grid.toml
      - --id=0
      - --no-reload
      - --http=0.0.0.0:8080
      - --http-insecure
      - --http-host=${SHOP_HOST:-localhost}
      - --metrics=0.0.0.0:9101
    environment:
      SHOP_SECRET: ${SHOP_SECRET:?it signs the logins}
      SHOP_MANAGER_PASSWORD: ${SHOP_MANAGER_PASSWORD:?it is the password of the user manager}
      PAYMENTS_URL:
    volumes: [*grid]
    tmpfs: [/tmp]
    ports: ["127.0.0.1:8080:8080", "127.0.0.1:9111:9101"]
    healthcheck:
      test: [CMD, chatroom, health, "127.0.0.1:8080"]
      interval: 5s
      start_period: 1m
    # Compose stops in the reverse order, so running calls can still commit.
    depends_on:
      server: {condition: service_healthy}
  backup:
    <<: *container
    # Lets `docker compose run` start any program next to the backups.
    entrypoint: [env]
    # The restart policy repeats this: after a day, or at once if the backup has failed.
    command: [sh, -c, back-up && exec sleep 1d]
    init: true
    # Imports and exports write temporary files, which may be too large for a tmpfs.
    environment: {TMPDIR: /backups}
    volumes: [*grid, "backups:/backups"]
    depends_on:
      app: {condition: service_healthy}
networks:
  default:
    ipam:
      config: [{subnet: 172.29.80.0/24, ip_range: 172.29.80.128/25}]
volumes:
  state:
  backups:
