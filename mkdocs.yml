site_name: agentbus
site_description: An asyncio framework for networks of agents
site_dir: build/site
strict: true
use_directory_urls: false
exclude_docs: |
  *.py
  __pycache__/
  /_reference/
hooks:
  - docs/site_hooks.py  # adds the pages outside docs/ and the list of reference pages

theme:
  name: material
  font: false  # the site loads nothing from other hosts
  features: [navigation.tabs, navigation.sections, navigation.footer, content.code.copy, search.highlight]
  palette:
    - media: "(prefers-color-scheme: light)"
      scheme: default
    - media: "(prefers-color-scheme: dark)"
      scheme: slate

extra_css:
  - site.css

plugins:
  - search

markdown_extensions:
  - tables
  - pymdownx.highlight
  - pymdownx.superfences
  - toc:
      permalink: true
      toc_depth: 3

validation:
  omitted_files: warn
  unrecognized_links: warn
  anchors: warn

nav:  # docs/contents.md lists the same guides for readers of the repository
  - Start:
      - Overview: index.md
      - Installation: install.md
      - Tutorial: tutorial.md
      - Concepts: concepts.md
      - Contents: contents.md
      - Known limitations: KNOWN_LIMITATIONS.md
  - Framework:
      - Agents and messages:
          - guides/messages.md
          - guides/requests.md
          - guides/streaming.md
          - guides/events.md
          - guides/event-log.md
          - guides/jobs.md
          - guides/lifecycle.md
          - guides/middleware.md
          - guides/limits.md
          - guides/causes.md
      - State:
          - guides/entities.md
          - guides/idempotency.md
          - guides/receipts.md
          - guides/schedules.md
          - guides/turns.md
          - guides/turn-streaming.md
          - guides/failed-turns.md
          - guides/timelines.md
          - guides/queries.md
          - guides/storage.md
          - guides/singletons.md
          - guides/state-upgrades.md
          - guides/changing-entities.md
      - Testing:
          - guides/testing.md
          - guides/explore.md
          - guides/fault-injection.md
          - guides/testing-releases.md
      - Failures and self-healing:
          - guides/failures.md
          - guides/disk-failures.md
          - guides/healing.md
          - guides/healing-rules.md
          - guides/membership.md
          - guides/gossip.md
          - guides/detection.md
          - guides/incidents.md
      - Integration:
          - guides/own-database.md
          - guides/fastapi.md
          - guides/clients.md
  - Operations:
      - Deploy:
          - deployment.md
          - production.md
          - guides/command-line.md
          - configuration.md
          - guides/services.md
          - guides/workers.md
          - guides/changing-servers.md
          - guides/own-nats.md
          - guides/sites.md
          - guides/slow-lines.md
      - Secure:
          - guides/identities.md
          - guides/admission.md
          - guides/encryption.md
          - guides/operating-a-realm.md
          - enrollers.md
          - SECURITY.md
      - Monitor:
          - guides/monitoring.md
          - guides/alerts.md
          - guides/dashboard.md
          - guides/troubleshooting.md
          - guides/load-tests.md
      - Manage data:
          - guides/capacity.md
          - guides/backup.md
          - guides/operating-entities.md
          - upgrading.md
  - Language models:
      - Conversations:
          - guides/conversations.md
          - guides/chat-history.md
          - guides/approvals.md
          - guides/hosted-agents.md
          - hosted-frameworks.md
      - Gateways:
          - guides/gateways.md
          - guides/gateway-clients.md
          - guides/users.md
          - guides/gateway-proxy.md
          - guides/a2a.md
          - gateway-protocols.md
  - Add-ons:
      - Data and learning:
          - guides/learning.md
          - guides/private-data.md
          - guides/private-programs.md
          - guides/beacon.md
          - guides/content.md
          - guides/sharding.md
      - Markets and governance:
          - guides/markets.md
          - guides/payments.md
          - guides/voting.md
          - guides/audit-log.md
          - guides/smart-contracts.md
  - Examples:
      - examples/README.md
      - Framework:
          - agentbus/demos/selfhealing/README.md
          - examples/shop/README.md
          - examples/intake/README.md
          - examples/rides/README.md
          - examples/couriers/README.md
          - examples/rescue/README.md
          - examples/deliveries/README.md
          - examples/traffic/README.md
          - examples/blocklist/README.md
      - Operations:
          - examples/deployment/README.md
      - Add-ons:
          - examples/hospitals/README.md
          - examples/banks/README.md
          - examples/energy/README.md
          - examples/compute/README.md
  - Reference:
      - Overview: reference/README.md
      - API: reference/*
      - turn-rules.md
      - stored-records.md
      - nats-permissions.md
      - glossary.md
      - wire.md
      - CHANGELOG.md
  - Contributing:
      - CONTRIBUTING.md
      - architecture.md
      - benchmarks.md
      - Benchmark programs: bench/README.md
