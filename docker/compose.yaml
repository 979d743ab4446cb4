# A standalone server, built from this repository:
#   docker compose -f docker/compose.yaml up --build --detach --wait
#
# Clients log in: MilvusClient("http://127.0.0.1:19530", token="root:holdfast-secret"). The ports are
# open only to this machine: change the password before you open them.
name: holdfast

services:
  holdfast:
    image: holdfast
    build:
      context: ..
      dockerfile: docker/Dockerfile
    restart: unless-stopped
    ports:
      - "127.0.0.1:19530:19530"
      - "127.0.0.1:9091:9091"
    volumes:
      - data:/var/lib/holdfast
    # Half of this is the memory budget, unless HOLDFAST_MEMORY_BUDGET is set.
    mem_limit: 4g
    # For all other settings see docs/reference/configuration.md.
    environment:
      HOLDFAST_LOG__FORMAT: json
      HOLDFAST_AUTH__ENABLED: "true"
      # What root gets at the first start. Later, update_password changes it.
      HOLDFAST_AUTH__ROOT_PASSWORD: holdfast-secret
    # Time for pending requests. If the server is killed earlier, no acknowledged write is lost, and
    # the next start replays the log.
    stop_grace_period: 30s

volumes:
  data:
