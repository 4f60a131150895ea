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
    timeout-minutes: 60
    permissions:
      contents: write
      packages: write
    env:
      ARCHITECTURES: amd64 arm64
    services:
      postgres:
        image: postgres:18-alpine
        env:
          POSTGRES_HOST_AUTH_METHOD: trust
        ports: ["5432:5432"]
        options: --health-cmd "pg_isready -h 127.0.0.1" --health-interval 2s --health-retries 30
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
      - uses: docker/setup-qemu-action@v3
      - name: Build each image, and deliver a message with it
        run: |
          for arch in $ARCHITECTURES; do
            docker build --pull --platform "linux/$arch" --tag "outbox-relay:$arch" .
            docker run --rm --platform "linux/$arch" --network host \
              --env RELAY_DATABASE_URL=postgresql://postgres@127.0.0.1/postgres \
              --env RELAY_SINKS__MAIN__TYPE=memory --env "RELAY_ROUTES=[{ kind = '*', sink = 'main' }]" \
              "outbox-relay:$arch" sh -c "relay migrate && relay apply --yes && relay publish test '{}' && relay run --drain"
          done
      - name: Publish the images under one name
        env:
          GH_TOKEN: ${{ github.token }}
        run: |
          image="ghcr.io/${GITHUB_REPOSITORY,,}:$(cat VERSION)"
          docker login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<< "$GH_TOKEN"
          tags=()
          for arch in $ARCHITECTURES; do
            docker tag "outbox-relay:$arch" "$image-$arch"
            docker push "$image-$arch"
            tags+=("$image-$arch")
          done
          docker buildx imagetools create --tag "$image" "${tags[@]}"
      # The tag comes last, so that a run that fails earlier can be repeated.
      - name: Tag the commit and publish the files
        env:
          GH_TOKEN: ${{ github.token }}
        run: |
          is_candidate=$(grep -q rc VERSION && echo true || echo false)
          gh release create "v$(cat VERSION)" dist/* --target "$GITHUB_SHA" --prerelease="$is_candidate" \
            --notes "See the [changelog]($GITHUB_SERVER_URL/$GITHUB_REPOSITORY/blob/$GITHUB_SHA/CHANGELOG.md)."
