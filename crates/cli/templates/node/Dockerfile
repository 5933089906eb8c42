# Selects package.json and the local packages. Only a change of these installs the dependencies again.
FROM node:lts-alpine AS dependencies
WORKDIR /function
COPY . .
RUN mkdir /dependencies \
 && packages=$(find * -path '*/package.json' -exec dirname {} ';' -o -name '*.tgz' -print) \
 && tar -cf - package*.json $packages | tar -xf - -C /dependencies

FROM node:lts-alpine
WORKDIR /function
ENV NODE_ENV=production
COPY --from=dependencies /dependencies ./
RUN npm install --no-audit --no-fund --cache /tmp/npm && rm -rf /tmp/npm
COPY . .
# The function runs as an unprivileged user.
USER 65532:65532
EXPOSE 8080
CMD ["node", "main.js"]
