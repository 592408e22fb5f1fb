# Three nodes on one host. They find each other by the name of the service, which stands for all their addresses.
services:
  shop:
    image: shop
    build:
      context: ../..
      dockerfile: examples/deploy/Dockerfile
    deploy:
      replicas: 3
    environment:
      BARREL_CONTACT_NODES: dns:shop@shop
      BARREL_ADMIN_NODES: ops@127.0.0.1
      BARREL_CLUSTER_SECRET_FILE: /run/secrets/cluster-secret
    secrets: [cluster-secret]
    restart: unless-stopped
    stop_grace_period: 120s

secrets:
  cluster-secret:
    file: secrets/cluster-secret
