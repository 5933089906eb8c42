# The site of the pages in docs/. scripts/docs.sh builds it.
site_name: Hearth
site_description: Hearth is a self-hosted platform for functions, web apps and background jobs.
docs_dir: ..
site_dir: ../../target/site
exclude_docs: /site/
hooks: [hooks.py]

strict: true
validation:
  omitted_files: warn
  absolute_links: warn
  unrecognized_links: warn
  anchors: warn
# adr/README.md lists the records.
not_in_nav: /adr/0*.md

theme:
  name: material
  # Fonts would come from another host.
  font: false
  palette:
    - { media: "(prefers-color-scheme: light)", scheme: default }
    - { media: "(prefers-color-scheme: dark)", scheme: slate }
  features: [content.code.copy, navigation.footer, navigation.sections, navigation.tabs, search.highlight]
extra_css: [site.css]

markdown_extensions:
  - pymdownx.highlight
  - pymdownx.superfences
  - toc: { permalink: true }

plugins:
  # Also finds the parts of `queue.len_max` and `/v1/ready`.
  - search: { separator: '[\s\-,:!=\[\]()"`/{}]+|\.(?!\d)' }

nav:
  - Home: index.md
  - Get started:
      - get-started/install.md
      - get-started/tutorial.md
      - get-started/tour.md
      - get-started/failover.md
  - Guides:
      - Build:
          - guides/local-development.md
          - guides/testing.md
          - guides/functions.md
          - guides/webhooks.md
      - Deploy:
          - guides/source.md
          - guides/deploy.md
          - guides/compose.md
          - guides/web-servers.md
          - guides/domains.md
          - guides/secrets.md
          - guides/databases.md
          - guides/scaling.md
      - Run work in the background:
          - guides/jobs.md
          - guides/retries.md
          - guides/ordering.md
          - guides/events.md
          - guides/schedules.md
          - guides/workflows.md
      - Control access:
          - guides/users.md
          - guides/jwt.md
  - Concepts:
      - concepts/guarantees.md
      - concepts/runtimes.md
      - concepts/comparison.md
      - concepts/glossary.md
  - Operate:
      - Set up:
          - operate/cluster.md
          - operate/manual-cluster.md
          - operate/cluster-size.md
          - operate/contexts.md
          - operate/network.md
          - operate/tls.md
          - operate/security.md
          - operate/sign-in.md
          - operate/images.md
          - operate/queues.md
      - Maintain:
          - operate/maintenance.md
          - operate/upgrade.md
          - operate/backup.md
          - operate/volumes.md
          - operate/postgres-standby.md
      - Observe:
          - operate/console.md
          - operate/logs.md
          - operate/alerts.md
          - operate/monitoring.md
          - operate/troubleshooting.md
  - Reference:
      - Command line: reference/cli.md
      - reference/manifest.md
      - reference/libraries.md
      - reference/settings.md
      - reference/http-api.md
      - reference/errors.md
      - reference/limits.md
      - Applications:
          - reference/releases.md
          - reference/init.md
          - reference/compose.md
          - reference/web-servers.md
          - reference/nginx.md
          - reference/domains.md
          - reference/secrets.md
          - reference/volumes.md
          - reference/private-names.md
          - reference/scaling.md
          - reference/one-off-commands.md
      - Background work:
          - reference/jobs.md
          - reference/groups.md
          - reference/events.md
          - reference/schedules.md
          - reference/workers.md
          - reference/workflows.md
      - Functions:
          - reference/function-record.md
          - reference/contracts.md
          - reference/invocations.md
          - reference/versions.md
          - reference/http-clients.md
      - Operations:
          - reference/authentication.md
          - reference/alerts.md
          - reference/metrics.md
  - Compatibility:
      - compatibility/index.md
      - AWS Lambda:
          - lambda/index.md
          - lambda/migrate.md
          - lambda/http.md
          - lambda/sqs.md
          - lambda/events.md
          - lambda/extensions.md
          - lambda/durable.md
          - lambda/compatibility.md
      - Event Gateway:
          - reference/event-gateway.md
          - compatibility/routes.md
          - compatibility/typed-subscriptions.md
          - compatibility/plugins.md
          - compatibility/cloud-providers.md
      - compatibility/openfaas-knative.md
      - compatibility/rest-api.md
  - Internals:
      - ARCHITECTURE.md
      - internals/formats.md
      - internals/bench.md
      - internals/chaos.md
      - internals/event-gateway.md
      - internals/upgrade-tests.md
      - internals/stored-data.md
      - internals/external-services.md
      - internals/console.md
      - adr/README.md
