# Built by Zensical, which reads this format (https://zensical.org). `make docs` writes the site into site/.
site_name: barrel_p2p for Python
site_description: A peer-to-peer distribution layer for asyncio, with Erlang's semantics
docs_dir: docs
site_dir: site
site_url: !ENV [SITE_URL, "http://localhost:8000/"]  # the plugin llmstxt needs an address
exclude_docs: "*.py"
theme:
  language: en
  font: false  # fonts of the reader's system: nothing comes from another host
  icon:
    logo: lucide/network
  features:
    - content.code.copy
    - navigation.footer
    - navigation.indexes
    - navigation.path
    - navigation.tabs
    - navigation.top
    - search.highlight
    - toc.follow
  palette:
    - media: "(prefers-color-scheme)"
      toggle: {icon: lucide/sun-moon, name: Switch to light mode}
    - media: "(prefers-color-scheme: light)"
      scheme: default
      toggle: {icon: lucide/sun, name: Switch to dark mode}
    - media: "(prefers-color-scheme: dark)"
      scheme: slate
      toggle: {icon: lucide/moon, name: Switch to the system's mode}
extra:
  generator: false
extra_css:
  - site.css
extra_javascript:
  - site.js
markdown_extensions:
  - admonition
  - attr_list
  - tables
  - toc: {permalink: true}
  - pymdownx.highlight: {pygments_lang_class: true}  # so that code blocks keep their language in the Markdown
  - pymdownx.quotes: {callouts: true}  # > [!WARNING], as on GitHub
  - pymdownx.superfences
plugins:
  - search
  - llmstxt:  # writes each page as Markdown; docs/llms.py then writes their index
      sections:
        Pages: ["*.md"]
  - mkdocstrings:
      handlers:
        python:
          paths: [src]
          options:
            extensions: [docs/docstrings.py]
            docstring_style: google
            docstring_options: {returns_multiple_items: false, returns_named_value: false}
            docstring_section_style: list
            heading_level: 3
            line_length: 80
            members_order: source
            merge_init_into_class: true
            separate_signature: true
            show_root_heading: true
            show_root_full_path: false
            show_source: false
            show_signature_annotations: true
            signature_crossrefs: true
            show_bases: true
validation:
  invalid_links: true
  invalid_link_anchors: true
nav:
  - Guide:
      - index.md
      - Installation: overview/installation.md
      - Your first cluster: guide/first-cluster.md
      - Processes: guide/processes.md
      - Typed methods: guide/methods.md
      - Pools: guide/pools.md
      - Two machines: guide/two-machines.md
      - Entities: guide/entities.md
      - Background jobs: guide/jobs.md
      - A web service: guide/web-service.md
      - Production: guide/production.md
  - How to:
      - Build:
          - Develop locally: how-to/develop.md
          - Test your own cluster: how-to/test-a-cluster.md
          - Send your own data: how-to/own-data.md
          - Call a cluster from a web server: how-to/web.md
          - Serve a model: how-to/serve-a-model.md
          - From Consul, Redis and Celery: how-to/from-redis.md
          - Send files and forward ports: how-to/streams.md
          - Make it fast: how-to/performance.md
          - Replicate a data type of your own: how-to/own-crdt.md
      - Connect:
          - Find nodes: how-to/discovery.md
          - Secrets and keys: how-to/secrets.md
          - Move a connection to another path: how-to/migration.md
      - Operate:
          - Run in Kubernetes: how-to/kubernetes.md
          - Run a fleet of workers: how-to/fleet.md
          - Operate entities: how-to/saved-states.md
          - Keep states in PostgreSQL: how-to/postgres.md
          - Deploy your own code: how-to/deploy.md
          - Open the dashboard: how-to/dashboard.md
          - Observe a cluster: how-to/observe.md
          - Troubleshoot: how-to/troubleshoot.md
          - Upgrade: how-to/upgrade.md
  - Concepts:
      - What it is, and what it isn't: overview/what-it-is.md
      - How a cluster works: concepts/cluster.md
      - Membership: concepts/membership.md
      - Processes: concepts/processes.md
      - Backpressure: concepts/backpressure.md
      - How entities work: concepts/entities.md
      - Security: concepts/security.md
      - Glossary: overview/glossary.md
  - Reference:
      - Processes:
          - Typed methods: reference/methods.md
          - GenServer: reference/gen_server.md
          - Supervisor: reference/supervisor.md
          - Programs: reference/programs.md
          - Remote calls: reference/rpc.md
          - Terms: reference/terms.md
      - Names and groups:
          - Service registry: reference/registry.md
          - Pools: reference/pools.md
          - Process groups: reference/groups.md
          - Publish/subscribe: reference/pubsub.md
      - Shared state and work:
          - Replicated maps: reference/maps.md
          - Watches and listeners: reference/watches.md
          - Election: reference/election.md
          - Placement: reference/placement.md
          - Reminders: reference/reminders.md
      - Entities:
          - Entities: reference/entities.md
          - Atomic methods: reference/atomic.md
      - Nodes:
          - Node: reference/node.md
          - Configuration: reference/configuration.md
          - The barrel command: reference/cli.md
          - Metrics and logs: reference/metrics.md
          - Limits: reference/limits.md
          - Platforms: reference/platforms.md
          - Formats and old data: reference/old-data.md
  - With Erlang:
      - Join an Erlang or Elixir cluster: how-to/erlang-cluster.md
      - Python in a Phoenix program: how-to/phoenix.md
      - Compatibility with Erlang: erlang/compatibility.md
      - Calls from Erlang: erlang/from-erlang.md
      - Callbacks and messages: erlang/messages.md
      - Global names: erlang/global.md
      - The cookie and keys: erlang/identity.md
      - Output and group leaders: erlang/io.md
  - API:
      - api/index.md
      - Node: api/node.md
      - Processes: api/processes.md
      - Servers and supervisors: api/servers.md
      - Services: api/services.md
      - Values: api/values.md
      - Exceptions: api/errors.md
      - Blocking code, tests, metrics, tracing: api/modules.md
