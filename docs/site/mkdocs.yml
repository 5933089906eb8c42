# The site of the pages in docs/. scripts/docs.sh builds it.
site_name: Hearth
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
  features: [content.code.copy, navigation.footer, navigation.tabs, search.highlight]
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
      - guides/write-a-function.md
      - guides/applications.md
      - guides/web-servers.md
      - guides/workers.md
      - guides/private-names.md
      - guides/databases.md
      - guides/volumes.md
      - guides/functions.md
      - guides/invocations.md
      - guides/executions.md
      - guides/events.md
      - guides/background-work.md
      - guides/groups.md
      - guides/workflows.md
      - guides/http-requests.md
      - guides/domains.md
      - guides/websockets.md
      - guides/typed-subscriptions.md
      - guides/dead-letters.md
      - guides/schedules.md
      - guides/secrets.md
      - guides/certificates.md
      - guides/versions.md
      - guides/scaling.md
      - guides/users.md
      - guides/jwt.md
      - guides/ci.md
      - guides/cloud-providers.md
      - guides/plugins.md
  - AWS Lambda:
      - lambda/index.md
      - lambda/migrate.md
      - lambda/http.md
      - lambda/sqs.md
      - lambda/events.md
      - lambda/extensions.md
      - lambda/durable.md
      - lambda/compatibility.md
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
      - operate/monitoring.md
      - operate/troubleshooting.md
  - Reference:
      - Command line: reference/cli.md
      - reference/manifest.md
      - reference/settings.md
      - reference/http-api.md
      - reference/function-record.md
      - reference/limits.md
      - reference/errors.md
      - reference/metrics.md
      - reference/event-gateway.md
  - Internals:
      - ARCHITECTURE.md
      - internals/formats.md
      - internals/bench.md
      - internals/missed-targets.md
      - internals/chaos.md
      - internals/tests.md
      - internals/external-services.md
      - internals/console.md
      - adr/README.md
