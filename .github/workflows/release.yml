# Publishes the version that `make release` has set. See docs/internals/releasing.md.
name: Release

on: workflow_dispatch

concurrency: release

permissions:
  contents: read

jobs:
  test:
    uses: ./.github/workflows/test.yml

  publish:
    needs: test
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    permissions:
      contents: write
      packages: write
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0 # The checks below need the history and the tags.
          persist-credentials: false
      - name: Check that this commit is an unpublished release
        run: |
          [ "$GITHUB_REF" = refs/heads/main ] || { echo "::error::Start this workflow on main."; exit 1; }
          [ -z "$(git tag --list "v$(cat VERSION)")" ] || { echo "::error::This version already has a tag."; exit 1; }
          make released
      - run: make dist
      - name: Publish the image
        env:
          GH_TOKEN: ${{ github.token }}
        run: |
          image="ghcr.io/${GITHUB_REPOSITORY,,}:$(cat VERSION)"
          docker build --tag "$image" .
          docker login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<< "$GH_TOKEN"
          docker push "$image"
      # The tag comes last, so that a run that fails earlier can be repeated.
      - name: Tag the commit and publish the files
        env:
          GH_TOKEN: ${{ github.token }}
        run: |
          gh release create "v$(cat VERSION)" dist/* --target "$GITHUB_SHA" \
            --notes "See the [changelog]($GITHUB_SERVER_URL/$GITHUB_REPOSITORY/blob/$GITHUB_SHA/CHANGELOG.md)."
