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
    - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
      with: {fetch-depth: 0, persist-credentials: false}
    - uses: actions/setup-go@b7ad1dad31e06c5925ef5d2fc7ad053ef454303e # v7.0.0
      with: {go-version: "1.27", check-latest: true, cache: false} # another job could have poisoned a cache
    - uses: sigstore/cosign-installer@6f9f17788090df1f26f669e9d70d6ae9567deba6 # v4.1.2
    - uses: docker/login-action@4907a6ddec9925e35a0a9e82d7399ccc52663121 # v4.1.0
      with: {registry: ghcr.io, username: "${{ github.actor }}", password: "${{ github.token }}"}
    - name: Build everything before anything is published
      run: |
        make release REPOSITORY="$GITHUB_REPOSITORY" TAG="$GITHUB_REF_NAME"
        echo "REGISTRY=$(cat bin/registry)" >>"$GITHUB_ENV"
    - name: Publish and sign the image and the chart
      run: |
        make push IMAGE="$REGISTRY/unstale:$GITHUB_REF_NAME" REPOSITORY="$GITHUB_REPOSITORY" TAG="$GITHUB_REF_NAME"
        image=$(tar -xOf bin/unstale-image.tar index.json | grep -o 'sha256:[0-9a-f]*')
        cosign sign --yes "$REGISTRY/unstale@$image"
        echo "digest=$image" >>"$GITHUB_OUTPUT"
        helm push "bin/unstale-${GITHUB_REF_NAME#v}.tgz" "oci://$REGISTRY/charts" 2>&1 | tee bin/push.log
        chart=$(grep '^Digest: ' bin/push.log | cut -d ' ' -f 2)
        cosign sign --yes "$REGISTRY/charts/unstale@$chart"
      shell: bash # sets pipefail
      id: image
    - uses: actions/attest-build-provenance@a2bbfa25375fe432b6a289bc6b6cd05ecd0c4c32 # v4.1.0
      with:
        subject-name: ${{ env.REGISTRY }}/unstale
        subject-digest: ${{ steps.image.outputs.digest }}
        push-to-registry: true
        create-storage-record: false # it would need the permission artifact-metadata
    # The build is reproducible, so the release gets the same chart and binaries as the registry.
    - name: Publish the GitHub release, which names the image and the chart
      run: make release PUBLISH=1 REPOSITORY="$GITHUB_REPOSITORY" TAG="$GITHUB_REF_NAME"
      env: {GITHUB_TOKEN: "${{ github.token }}"}
    - uses: actions/attest-build-provenance@a2bbfa25375fe432b6a289bc6b6cd05ecd0c4c32 # v4.1.0
      with: {subject-checksums: bin/release/checksums.txt}
