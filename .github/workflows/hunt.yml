name: Hunt

on:
  schedule:
    - cron: "17 3 * * 4"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  hunt:
    # The whole hunt needs about 280 minutes of CPU time, which two cores may not finish within a step's time limit.
    # Each part draws its own first seed.
    strategy:
      fail-fast: false
      matrix:
        part: [1, 2, 3, 4]
    uses: ./.github/workflows/tier.yml
    with:
      command: PERCENT=25 .ci/release hunt
