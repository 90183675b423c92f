# Used by "make release"; see CONTRIBUTING.md. All timestamps are the commit date, so the archives are reproducible.
version: 2
project_name: unstale
dist: bin/release
snapshot:
  version_template: "{{ .Env.RELEASE }}"
builds:
- main: ./cmd/unstale
  goos: [linux, darwin, windows]
  goarch: [amd64, arm64]
  ldflags: ["{{ .Env.LDFLAGS }}"] # set by make, so that the binary matches the one in the image
  mod_timestamp: "{{ .CommitTimestamp }}"
archives:
- formats: [tar.gz]
  format_overrides: [{goos: windows, formats: [zip]}]
  builds_info: {owner: root, group: root, mode: 0755, mtime: "{{ .CommitDate }}"}
  files:
  - {src: LICENSE, info: &file {owner: root, group: root, mode: 0644, mtime: "{{ .CommitDate }}"}}
  - {src: CHANGELOG.md, info: *file}
  - {src: bin/LICENSES, strip_parent: true, info: *file} # licenses of the dependencies
sboms:
- artifacts: binary
  cmd: go # runs in bin/release, and does not inherit make's environment
  env: [GOFLAGS=-trimpath, CGO_ENABLED=0]
  args: [tool, -modfile=../../test/tools/release/go.mod, cyclonedx-gomod, bin, -json, -std, -noserial, -notimestamp, -version, "{{ .Tag }}", -output, $document, $artifact]
checksum:
  name_template: checksums.txt
  extra_files:
  - &chart {glob: "bin/unstale-{{ .Version }}.tgz"}
  - &manifests {glob: bin/manifests/*.yaml}
signs:
- artifacts: checksum # the checksums cover all artifacts but the krew manifest, which is derived from them
  cmd: cosign
  signature: "${artifact}.sigstore.json"
  args: [sign-blob, "--bundle=${signature}", "${artifact}", --yes]
krews:
- name: unstale
  homepage: "https://github.com/{{ .Env.REPOSITORY }}"
  short_description: Find and remove what deleted nodes leave behind
  description: |
    Deleted Kubernetes nodes leave state behind: entries in the status of shared
    resources, and objects named after them. This plugin finds that state,
    explains why it is stale, and removes it after you confirm. It saves an undo
    file, but some removals cannot be undone.
  skip_upload: true # maintainers submit the manifest to krew-index manually
release:
  github: {owner: "{{ dir .Env.REPOSITORY }}", name: "{{ base .Env.REPOSITORY }}"}
  prerelease: auto
  replace_existing_artifacts: true # so that the job can be repeated after a failure
  extra_files:
  - *chart
  - *manifests
  - {glob: bin/release/krew/unstale.yaml, name_template: krew.yaml} # one of the manifests is named unstale.yaml too
# Make passes the release's description with --release-notes, which has no effect if changelog.disable is set here.
