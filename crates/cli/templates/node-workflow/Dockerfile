FROM node:lts-alpine
WORKDIR /function
ENV NODE_ENV=production
COPY package*.json ./
RUN npm install --no-audit --no-fund --cache /tmp/npm && rm -rf /tmp/npm
COPY . .
# The function runs as an unprivileged user.
USER 65532:65532
CMD ["node", "runtime.mjs"]
