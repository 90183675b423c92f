package oci

import (
	"archive/tar"
	"bytes"
	"errors"
	"io"
	"maps"
	"os"
	"path"
	"reflect"
	"testing"
	"testing/fstest"
	"time"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/layout"
	"github.com/google/go-containerregistry/pkg/v1/mutate"
	"github.com/google/go-containerregistry/pkg/v1/types"
	"github.com/google/go-containerregistry/pkg/v1/validate"
)

var example = Image{
	Name:       "docker.io/library/example:1",
	Entrypoint: "/example",
	User:       "65532:65532",
	Labels:     map[string]string{"org.opencontainers.image.version": "1.2.3", "org.opencontainers.image.revision": "abc"},
	Created:    time.Date(2026, 1, 2, 4, 4, 5, 0, time.FixedZone("", 3600)),
	Licenses:   []byte("license text"),
	Binaries: []Binary{
		{Architecture: "amd64", Data: []byte("amd64 binary")},
		{Architecture: "arm64", Data: []byte("arm64 binary")},
	},
}

func mustSucceed(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func writeExample(t *testing.T) (archive []byte, digest string) {
	t.Helper()
	var buf bytes.Buffer
	digest, err := example.Write(&buf)
	mustSucceed(t, err)
	return buf.Bytes(), digest
}

// readTar returns the files in a tar archive. It fails the test unless each is a regular file or a directory, has
// no owner or modification time, and follows the entry of its own directory.
func readTar(t *testing.T, r io.Reader) fstest.MapFS {
	t.Helper()
	files := fstest.MapFS{}
	tr := tar.NewReader(r)
	for {
		header, err := tr.Next()
		if errors.Is(err, io.EOF) {
			return files
		}
		mustSucceed(t, err)
		hasOwner := header.Uid != 0 || header.Gid != 0 || header.Uname != ""
		if hasOwner || header.ModTime.Unix() != 0 || (header.Typeflag != tar.TypeReg && header.Typeflag != tar.TypeDir) {
			t.Errorf("got header %+v, want a regular file or a directory without an owner or time", header)
		}
		name := path.Clean(header.Name)
		if dir := path.Dir(name); dir != "." && files[dir] == nil {
			t.Errorf("the archive has no entry for the directory of %s", name)
		}
		data, err := io.ReadAll(tr)
		mustSucceed(t, err)
		files[name] = &fstest.MapFile{Data: data, Mode: header.FileInfo().Mode()}
	}
}

// TestWrite verifies that the archive is a valid OCI layout with one named index, which has an image for each
// architecture.
func TestWrite(t *testing.T) {
	archive, digest := writeExample(t)
	dir := t.TempDir()
	mustSucceed(t, os.CopyFS(dir, readTar(t, bytes.NewReader(archive))))
	root, err := layout.ImageIndexFromPath(dir)
	mustSucceed(t, err)
	mustSucceed(t, validate.Index(root))

	// The layout's index.json refers only to the multi-architecture index.
	rootManifest, err := root.IndexManifest()
	mustSucceed(t, err)
	if len(rootManifest.Manifests) != 1 {
		t.Fatalf("index.json has %d manifests, want 1", len(rootManifest.Manifests))
	}
	desc := rootManifest.Manifests[0]
	if desc.Digest.String() != digest || desc.Annotations["io.containerd.image.name"] != example.Name {
		t.Errorf("got descriptor %+v, want digest %s and name %s", desc, digest, example.Name)
	}

	// That index lists the images in the order of the binaries.
	index, err := root.ImageIndex(desc.Digest)
	mustSucceed(t, err)
	manifest, err := index.IndexManifest()
	mustSucceed(t, err)
	if !maps.Equal(manifest.Annotations, example.Labels) || len(manifest.Manifests) != len(example.Binaries) {
		t.Fatalf("got index %+v, want the labels as annotations and one manifest per architecture", manifest)
	}
	for i, binary := range example.Binaries {
		t.Run(binary.Architecture, func(t *testing.T) {
			desc := manifest.Manifests[i]
			if got, want := desc.Platform.String(), "linux/"+binary.Architecture; got != want {
				t.Errorf("got platform %s, want %s", got, want)
			}
			image, err := index.Image(desc.Digest)
			mustSucceed(t, err)
			checkImage(t, image, binary)
		})
	}
}

// checkImage verifies the manifest, config and files of the example image for one architecture.
func checkImage(t *testing.T, image v1.Image, binary Binary) {
	t.Helper()
	manifest, err := image.Manifest()
	mustSucceed(t, err)
	hasOCITypes := manifest.MediaType == types.OCIManifestSchema1 && manifest.Config.MediaType == types.OCIConfigJSON
	hasOneOCILayer := len(manifest.Layers) == 1 && manifest.Layers[0].MediaType == types.OCILayer
	if !hasOCITypes || !hasOneOCILayer {
		t.Errorf("got manifest %+v, want OCI media types and one layer", manifest)
	}
	if !maps.Equal(manifest.Annotations, example.Labels) {
		t.Errorf("got annotations %v, want %v", manifest.Annotations, example.Labels)
	}

	cfg, err := image.ConfigFile()
	mustSucceed(t, err)
	want := v1.Config{User: example.User, Entrypoint: []string{example.Entrypoint}, Labels: example.Labels}
	if !reflect.DeepEqual(cfg.Config, want) || cfg.OS != "linux" || cfg.Architecture != binary.Architecture {
		t.Errorf("got config %+v, want %+v for linux/%s", cfg, want, binary.Architecture)
	}
	// example.Created is in another time zone, and must be converted to UTC.
	if got, want := cfg.Created.Format(time.RFC3339), "2026-01-02T03:04:05Z"; got != want {
		t.Errorf("got creation time %s, want %s", got, want)
	}

	rootfs := mutate.Extract(image)
	defer rootfs.Close()
	wantFiles := fstest.MapFS{"example": {Data: binary.Data, Mode: 0o755}, "LICENSES": {Data: example.Licenses, Mode: 0o644}}
	if got := readTar(t, rootfs); !reflect.DeepEqual(got, wantFiles) {
		t.Errorf("got files %v, want %v", got, wantFiles)
	}
}

func TestWriteIsReproducible(t *testing.T) {
	first, _ := writeExample(t)
	second, _ := writeExample(t)
	if !bytes.Equal(first, second) {
		t.Error("writing the same image twice produced different archives")
	}
}
