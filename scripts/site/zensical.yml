# The settings of the site. pages.py adds the navigation.
site_name: Anabranch
site_description: An active-active, multi-region event store
docs_dir: pages
site_dir: site

theme:
  # The system's fonts need no network.
  font: false
  logo: assets/icon.svg
  favicon: assets/icon.svg
  features:
    - content.code.copy
    - content.tabs.link
    - navigation.footer
    - search.highlight
  palette:
    - media: "(prefers-color-scheme: light)"
      scheme: default
    - media: "(prefers-color-scheme: dark)"
      scheme: slate

plugins: [search, offline]
extra:
  # Without this copy, the pages load the script from a CDN.
  polyfills: [assets/iframe-worker/index.js]

# Only the Markdown that GitHub also shows, and tabs.
markdown_extensions:
  - md_in_html
  - sane_lists
  - tables
  - pymdownx.highlight
  - pymdownx.superfences
  - pymdownx.tabbed:
      alternate_style: true
  - toc:
      permalink: true
      # Headings get the same anchors as on GitHub.
      slugify:
        object: pymdownx.slugs.slugify
        kwds: { case: lower }
