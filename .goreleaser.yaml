# What `make release` makes of a version: see CONTRIBUTING.md. All dates are the commit's, so that anybody can make the same archives.
version: 2
project_name: unstale
dist: bin/release
snapshot:
  version_template: "{{ .Env.RELEASE }}"
builds:
- main: ./cmd/unstale
  goos: [linux, darwin, windows]
  goarch: [amd64, arm64]
  ldflags: ["{{ .Env.LDFLAGS }}"] # make sets the flags, so the image has the same program
  mod_timestamp: "{{ .CommitTimestamp }}"
archives:
- formats: [tar.gz]
  format_overrides: [{goos: windows, formats: [zip]}]
  builds_info: {owner: root, group: root, mode: 0755, mtime: "{{ .CommitDate }}"}
  files:
  - {src: LICENSE, info: &file {owner: root, group: root, mode: 0644, mtime: "{{ .CommitDate }}"}}
  - {src: CHANGELOG.md, info: *file}
  - {src: bin/LICENSES, strip_parent: true, info: *file} # of what it is made of
sboms:
- artifacts: binary
  cmd: go # it runs in bin/release, without the environment of make
  env: [GOFLAGS=-trimpath, CGO_ENABLED=0]
  args: [tool, -modfile=../../test/tools/release/go.mod, cyclonedx-gomod, bin, -json, -std, -noserial, -notimestamp, -version, "{{ .Tag }}", -output, $document, $artifact]
checksum:
  name_template: checksums.txt
  extra_files: &more
  - {glob: "bin/unstale-{{ .Version }}.tgz"}
  - {glob: bin/manifests/*.yaml}
signs:
- artifacts: checksum # which has all the others
  cmd: cosign
  signature: "${artifact}.sigstore.json"
  args: [sign-blob, "--bundle=${signature}", "${artifact}", --yes]
krews:
- name: unstale
  homepage: https://github.com/unstale/unstale
  short_description: Find and remove what deleted nodes leave behind
  description: |
    When a Kubernetes node goes away, much of what it wrote about itself stays:
    entries in the status of shared resources, and objects named after it.
    This plugin finds these leftovers, says why each is stale, and removes them
    when you say so. What it removed can be put back.
  skip_upload: true # a pull request to krew-index is for people to make
release:
  github: {owner: unstale, name: unstale}
  prerelease: auto
  extra_files: *more
changelog:
  disable: true # CHANGELOG.md is written by hand
