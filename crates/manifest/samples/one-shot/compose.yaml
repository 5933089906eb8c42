services:
  init: { image: a, entrypoint: [chown, app, /data], volumes: [data:/data] }
  seed: { image: a, command: [--all] }
  web: { image: a, volumes_from: [init], depends_on: [init, seed] }
