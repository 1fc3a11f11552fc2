# Three hosts on one machine. In a checkout, build the image, which installs the platform wheel:
#   docker build -t crescando -f docs/examples/Containerfile .
# Then copy this file into an empty directory, and run there:
#   echo "OWNER=$(id -u):$(id -g)" > .env
#   docker compose run --rm operator hosts init db1 db2 db3
#   docker compose up -d
#   docker compose run --rm operator status --wait
# Each host keeps its rows in hosts/NAME/data. Applications join the network, and connect to
# crescando://db1:7401,db2:7401,db3:7401.
name: crescando

x-image: &image
  image: crescando
  pull_policy: never
  # The certificates are readable only by their owner.
  user: ${OWNER:?set OWNER to your user and group ids, as in 1000:1000}
  working_dir: /cluster

x-host: &host
  <<: *image
  init: true
  restart: unless-stopped
  stop_grace_period: 90s
  # Each host derives its memory limit from this one.
  mem_limit: ${HOST_MEMORY:-2g}

services:
  db1:
    <<: *host
    hostname: db1
    volumes: [./hosts/db1:/cluster]
  db2:
    <<: *host
    hostname: db2
    volumes: [./hosts/db2:/cluster]
  db3:
    <<: *host
    hostname: db3
    volumes: [./hosts/db3:/cluster]
  operator:
    <<: *image
    profiles: [tools]
    entrypoint: [crescando]
    volumes: [.:/cluster]
