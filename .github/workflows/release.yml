name: release
on:
  push: {tags: ["v*"]}

permissions: {contents: read}

jobs:
  ci:
    uses: ./.github/workflows/ci.yml

  nightly:
    uses: ./.github/workflows/nightly.yml

  release:
    needs: [ci, nightly]
    permissions: {contents: write, packages: write}
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with: {fetch-depth: 0}
      - uses: actions/setup-go@d8cbb8045d7f43706b9177cceb36c1f91a6644d5 # v7.1.0
        with: {go-version: "1.27", check-latest: true}  # go.mod would select 1.27.0
      - name: Check that the tag is the newest version in the changelog
        run: test "$(awk '/^## / { print "v" $2; exit }' CHANGELOG.md)" = "$GITHUB_REF_NAME"
      - name: Check the Go that builds the archives and the image
        run: make vuln
      - run: make release
      - name: Publish the image for two architectures
        run: |
          echo "$GH_TOKEN" | docker login ghcr.io -u "$GITHUB_ACTOR" --password-stdin
          docker buildx create --use
          version=${GITHUB_REF_NAME#v}
          go_version=$(go env GOVERSION)  # the tag golang:1.27-alpine can lag behind a security release
          docker buildx build -f deploy/Dockerfile --target gateway --platform linux/amd64,linux/arm64 \
            --build-arg VERSION="$version" --build-arg COMMIT="${GITHUB_SHA::12}" \
            --build-arg GO_IMAGE="golang:${go_version#go}-alpine" \
            --sbom=true --provenance=true --push -t "ghcr.io/${GITHUB_REPOSITORY,,}:$version" .
        env: {GH_TOKEN: "${{ github.token }}"}
      - name: Publish the archives, the packages, the Helm chart and the checksums
        run: |
          flags=()
          if [[ $GITHUB_REF_NAME == *-* ]]; then flags=(--prerelease --latest=false); fi  # such as v1.0.0-rc.1
          gh release create "$GITHUB_REF_NAME" --verify-tag "${flags[@]}" --notes-file dist/NOTES.md dist/*
        env: {GH_TOKEN: "${{ github.token }}"}
