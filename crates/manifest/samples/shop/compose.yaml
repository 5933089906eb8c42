x-app: &app
  build: .
  environment:
    DATABASE_URL: postgres://shop:${DB_PASSWORD}@database/shop
    SECRET_KEY: ${SECRET_KEY}
    STRIPE_KEY: ${STRIPE_KEY}
    VERSION: 1.10
  volumes: [".:/app", "./uploads:/app/uploads"]
services:
  web:
    <<: *app
    ports: ["80:8000"]
    depends_on:
      migrate: { condition: service_completed_successfully }
  tasks:
    <<: *app
    command: celery worker -Q 'a b' ${FLAGS} '#1'
  migrate:
    build: .
    command: ./manage.py migrate
    depends_on: [db]
  db:
    image: postgres:17
    container_name: database
    shm_size: 1g
    ports: ["5432:5432"]
    environment: ["POSTGRES_PASSWORD=${DB_PASSWORD}"]
    volumes: ["./init.sql:/docker-entrypoint-initdb.d/init.sql:ro"]
    healthcheck:
      test: pg_isready -U $${POSTGRES_USER}
