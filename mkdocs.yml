site_name: omni
site_description: Dense long-range point tracking, video editing and measurement
site_dir: build/site
use_directory_urls: false

theme:
  name: material
  font: false # no external requests, so that the site works offline
  features: [content.code.copy, navigation.footer, navigation.sections]
  palette:
    primary: blue grey

extra_css: [style.css]
hooks: [scripts/mkdocs_hooks.py]
watch: [omni]

validation:
  omitted_files: warn
  unrecognized_links: warn
  anchors: warn

markdown_extensions:
  - pymdownx.highlight
  - pymdownx.superfences
  - toc:
      permalink: true

plugins:
  - search
  - mkdocstrings:
      handlers:
        python:
          paths: [.]
          options:
            filters: ["!^_"]
            heading_level: 3
            members_order: source
            separate_signature: true
            show_root_full_path: false
            show_root_heading: true
            show_source: false

nav:
  - Home: index.md
  - Getting started:
      - installation.md
      - gpu.md
      - tutorial.md
  - How-to guides:
      - how-to/track.md
      - how-to/long.md
      - how-to/dense.md
      - how-to/trackers.md
      - how-to/correct.md
      - how-to/field.md
      - how-to/export.md
      - how-to/paint.md
      - how-to/segment.md
      - how-to/masks.md
      - how-to/remove.md
      - how-to/layers.md
      - how-to/stabilize.md
      - how-to/measure.md
      - how-to/strain.md
      - how-to/keypoints.md
      - how-to/batch.md
  - Background:
      - method.md
      - Stages:
          - method/key_frames.md
          - method/flow.md
          - method/effort.md
          - method/objects.md
          - method/long_tracks.md
          - method/spans.md
          - method/field.md
          - method/queries.md
          - method/refinement.md
          - method/applications.md
          - method/presets.md
      - results.md
      - speed.md
      - limitations.md
      - design.md
      - architecture.md
  - Reference:
      - cli.md # generated
      - configuration.md # generated
      - api.md
      - conventions.md
      - glossary.md
      - media.md
      - formats.md
      - files.md
      - data_format.md
      - weights.md
      - benchmark.md
      - reliability.md
