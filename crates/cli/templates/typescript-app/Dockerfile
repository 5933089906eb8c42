FROM node:lts-alpine
WORKDIR /app
ENV NODE_ENV=production
COPY package*.json ./
RUN npm install --no-audit --no-fund --cache /tmp/npm && rm -rf /tmp/npm
COPY . .
# The code runs as an unprivileged user.
USER 65532:65532
EXPOSE 8080
CMD ["node", "web.ts"]
