name: guestbook
services:
  web:
    build: ./web
    ports: ["8080:8000"]
    secrets: [db-password]
    depends_on:
      db: { condition: service_healthy }
    healthcheck:
      test: [CMD, python3, /app.py, check]
      interval: 3s
    restart: always
    deploy:
      replicas: 3
  db:
    image: postgres:15
    environment:
      POSTGRES_PASSWORD_FILE: /run/secrets/db-password
    secrets: [db-password]
    volumes: ["db:/var/lib/postgresql/data"]
    healthcheck:
      test: [CMD, pg_isready, -h, localhost, -U, postgres]
      interval: 3s
    restart: always
volumes:
  db: {}
secrets:
  db-password: { external: true }
