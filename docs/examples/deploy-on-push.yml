# Copy this file to .github/workflows/deploy.yml of a project that has a blaxel.toml.
name: Deploy

on:
  push:
    branches: [main]

permissions:
  contents: read

concurrency: deploy # one at a time

jobs:
  deploy:
    runs-on: ubuntu-latest
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@v5
        with:
          path: project
          persist-credentials: false
      - uses: actions/checkout@v5
        with:
          repository: ${{ vars.AGENTDRIVE_REPOSITORY }}
          ref: ${{ vars.AGENTDRIVE_REF }}
          path: agentdrive
          persist-credentials: false
      - uses: actions/setup-go@v6
        with:
          go-version-file: agentdrive/go.mod
          cache-dependency-path: agentdrive/go.sum
      - run: make -C agentdrive build
      - run: agentdrive/bin/agentdrive deploy project --api-url "$BL_API_URL"
        env:
          BL_API_URL: ${{ vars.BL_API_URL }}
          BL_API_KEY: ${{ secrets.BL_API_KEY }}
