# The manual as a site. docs/README.md is its navigation, and says how to open it.
site_name: Chatroom
site_dir: target/site
hooks: [tools/site/hooks.py]

# With --strict, each of these fails the build.
validation:
  omitted_files: warn
  absolute_links: warn
  unrecognized_links: warn
  anchors: warn

theme:
  name: material
  font: false
  features: [content.code.copy, navigation.footer, search.highlight, toc.integrate]

extra_css: [tools/site/style.css]

markdown_extensions:
  - md_in_html
  - pymdownx.superfences
  - toc:
      permalink: true
      # The anchors that GitHub makes, so that a link works in both places.
      slugify: !!python/object/apply:pymdownx.slugs.slugify {kwds: {case: lower}}

plugins:
  - search
  - mkdocstrings:
      handlers:
        python:
          paths: [python]
          options:
            docstring_style: null
            extensions: [tools/site/client_methods.py]
            filters: ["!^_"]
            inherited_members: true
            merge_init_into_class: true
            separate_signature: true
            show_attribute_values: false
            show_bases: false
            show_if_no_docstring: true
            show_object_full_path: true
            show_root_heading: true
            show_signature_annotations: true
            show_source: false
