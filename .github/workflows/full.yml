name: Full checks

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:
  workflow_call:

permissions:
  contents: read

jobs:
  full:
    uses: ./.github/workflows/ci.yml
    with:
      command: .ci/run --full
      minutes: 120
  soak:
    uses: ./.github/workflows/ci.yml
    with:
      # Each run of the workflow takes the next thousand seeds.
      command: just soak ${{ github.run_number }}000 $((${{ github.run_number }} + 1))000
      minutes: 360
