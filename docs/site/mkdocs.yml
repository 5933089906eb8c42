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
      - get-started/tour.md
  - Guides:
      - Applications:
          - guides/applications.md
          - guides/libraries.md
          - guides/compose.md
          - guides/web-servers.md
          - guides/domains.md
          - guides/certificates.md
          - guides/websockets.md
          - guides/secrets.md
          - guides/databases.md
          - guides/postgres-standby.md
          - guides/volumes.md
          - guides/private-names.md
          - guides/scaling.md
          - guides/ci.md
      - Functions:
          - guides/write-a-function.md
          - guides/invocations.md
          - guides/plain-urls.md
          - guides/functions.md
          - guides/http-requests.md
          - guides/versions.md
      - Background work:
          - guides/choose-background-work.md
          - guides/executions.md
          - guides/events.md
          - guides/schedules.md
          - guides/workflows.md
          - guides/workers.md
          - guides/background-work.md
          - guides/dead-letters.md
          - guides/groups.md
      - Authentication:
          - guides/users.md
          - guides/jwt.md
      - Integrations:
          - guides/cloud-providers.md
          - guides/openfaas-knative.md
          - guides/plugins.md
  - Concepts:
      - concepts/guarantees.md
      - concepts/runtimes.md
      - concepts/shared-resources.md
      - concepts/comparison.md
      - concepts/glossary.md
  - Operate:
      - operate/cluster.md
      - operate/maintenance.md
      - operate/contexts.md
      - operate/manual-cluster.md
      - operate/cluster-size.md
      - operate/network.md
      - operate/tls.md
      - operate/security.md
      - operate/sign-in.md
      - operate/images.md
      - operate/queues.md
      - operate/limits.md
      - operate/upgrade.md
      - operate/backup.md
      - operate/volumes.md
      - operate/console.md
      - operate/logs.md
      - operate/alerts.md
      - operate/monitoring.md
      - operate/troubleshooting.md
  - Reference:
      - Command line: reference/cli.md
      - reference/manifest.md
      - reference/compose.md
      - reference/libraries.md
      - reference/settings.md
      - reference/http-api.md
      - reference/function-record.md
      - reference/limits.md
      - reference/nginx.md
      - reference/errors.md
      - reference/alerts.md
      - reference/metrics.md
  - Compatibility:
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
          - guides/typed-subscriptions.md
  - Internals:
      - ARCHITECTURE.md
      - internals/formats.md
      - internals/bench.md
      - internals/chaos.md
      - internals/tests.md
      - internals/stored-data.md
      - internals/timeouts.md
      - internals/external-services.md
      - internals/console.md
      - adr/README.md
