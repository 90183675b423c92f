name: release
on:
  push: {tags: ["v*"]}
permissions: {contents: read}
jobs:
  test:
    uses: ./.github/workflows/test.yaml
  release:
    needs: test
    runs-on: ubuntu-24.04
    permissions:
      contents: write       # create the release
      packages: write       # push the image and the chart
      id-token: write       # keyless signing
      attestations: write   # build provenance
    steps:
    - uses: actions/checkout@v4
      with: {fetch-depth: 0}
    - uses: actions/setup-go@v5
      with: {go-version: "1.26", check-latest: true}
    - uses: sigstore/cosign-installer@v3
    - uses: docker/login-action@v3
      with: {registry: ghcr.io, username: "${{ github.actor }}", password: "${{ github.token }}"}
    - run: |
        make release PUBLISH=1 REPOSITORY="$GITHUB_REPOSITORY" TAG="$GITHUB_REF_NAME"
        echo "REGISTRY=$(cat bin/registry)" >>"$GITHUB_ENV"
      env: {GITHUB_TOKEN: "${{ github.token }}"}
    - name: Publish and sign the image and the chart
      run: |
        skopeo copy --all --digestfile bin/digest oci-archive:bin/unstale-image.tar "docker://$REGISTRY/unstale:$GITHUB_REF_NAME"
        cosign sign --yes "$REGISTRY/unstale@$(cat bin/digest)"
        echo "digest=$(cat bin/digest)" >>"$GITHUB_OUTPUT"
        helm push "bin/unstale-${GITHUB_REF_NAME#v}.tgz" "oci://$REGISTRY/charts"
      id: image
    - uses: actions/attest-build-provenance@v2
      with: {subject-checksums: bin/release/checksums.txt}
    - uses: actions/attest-build-provenance@v2
      with: {subject-name: "${{ env.REGISTRY }}/unstale", subject-digest: "${{ steps.image.outputs.digest }}", push-to-registry: true}
