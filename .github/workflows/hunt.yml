name: Hunt

on:
  schedule:
    - cron: "17 3 * * 4"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  hunt:
    uses: ./.github/workflows/tier.yml
    with:
      script: .ci/release
      steps: hunt
