site_name: agentbus
site_description: An asyncio framework for networks of agents
site_dir: build/site
strict: true
use_directory_urls: false
exclude_docs: |
  *.py
  __pycache__/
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

nav:
  - Start:
      - Overview: index.md
      - Installation: install.md
      - Tutorial: tutorial.md
      - Known limitations: KNOWN_LIMITATIONS.md
  - Concepts: concepts.md
  - Guides:
      - Messaging:
          - guides/messages.md
          - guides/requests.md
          - guides/streaming.md
          - guides/events.md
          - guides/jobs.md
      - Running agents:
          - guides/lifecycle.md
          - guides/workers.md
          - guides/middleware.md
          - guides/testing.md
          - guides/causes.md
          - guides/command-line.md
      - Language models:
          - guides/conversations.md
          - guides/chat-history.md
          - guides/hosted-agents.md
          - guides/hosted-graphs.md
          - guides/hosted-approvals.md
          - guides/hosted-budgets.md
          - guides/hosted-adapters.md
          - guides/team.md
          - guides/turns.md
      - Integrations:
          - guides/gateways.md
          - guides/gateway-mcp.md
          - guides/gateway-clients.md
          - guides/gateway-oauth.md
          - guides/gateway-retries.md
          - guides/gateway-proxy.md
          - guides/a2a.md
          - guides/external-servers.md
          - guides/fastapi.md
          - guides/clients.md
      - Data and learning:
          - guides/storage.md
          - guides/content.md
          - guides/gossip.md
          - guides/learning.md
          - guides/private-data.md
          - guides/private-files.md
          - guides/genomes.md
      - Markets:
          - guides/economics.md
          - guides/auctions.md
          - guides/escrow.md
          - guides/hire.md
          - guides/smart-contracts.md
      - Fault tolerance:
          - guides/failures.md
          - guides/singletons.md
          - guides/healing.md
          - guides/healing-rules.md
          - guides/membership.md
          - guides/detection.md
          - guides/sharding.md
      - Security:
          - guides/identities.md
          - guides/join-tokens.md
          - guides/admission.md
          - guides/approvals.md
          - guides/encryption.md
          - guides/audit-log.md
          - guides/voting.md
  - Examples:
      - examples/README.md
      - agentbus/demos/selfhealing/README.md
      - examples/rides/README.md
      - examples/compute/README.md
      - examples/couriers/README.md
      - examples/energy/README.md
      - examples/banks/README.md
      - examples/hospitals/README.md
      - examples/rescue/README.md
      - examples/deliveries/README.md
      - examples/traffic/README.md
      - examples/blocklist/README.md
  - Operations:
      - deployment.md
      - guides/services.md
      - examples/deployment/README.md
      - guides/own-nats.md
      - guides/nats-permissions.md
      - configuration.md
      - guides/monitoring.md
      - guides/alerts.md
      - guides/dashboard.md
      - guides/operating-a-realm.md
      - guides/backup.md
      - guides/sites.md
      - upgrading.md
      - SECURITY.md
      - benchmarks.md
      - CHANGELOG.md
  - Reference:
      - Overview: reference/README.md
      - API: reference/*
      - glossary.md
      - wire.md
      - architecture.md
      - CONTRIBUTING.md
