// Package oci packages a static binary as a multi-architecture OCI image archive, without a container engine.
package oci

import (
	"archive/tar"
	"bytes"
	"compress/gzip"
	"fmt"
	"io"
	"io/fs"
	"os"
	"strings"
	"time"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/empty"
	"github.com/google/go-containerregistry/pkg/v1/layout"
	"github.com/google/go-containerregistry/pkg/v1/mutate"
	"github.com/google/go-containerregistry/pkg/v1/tarball"
	"github.com/google/go-containerregistry/pkg/v1/types"
)

// Image describes a Linux image that contains one static binary and a license file.
type Image struct {
	// Name is the fully qualified reference under which a container runtime imports the image.
	Name string
	// Entrypoint is the path of the binary in the image's root directory, such as /unstale.
	Entrypoint string
	// User is the UID:GID that runs the binary. Empty means root.
	User string
	// Labels become both config labels and manifest annotations, which registries display.
	Labels map[string]string
	// Created is the creation time in the image config.
	Created time.Time
	// Licenses is the content of /LICENSES.
	Licenses []byte
	// Binaries has one element per architecture.
	Binaries []Binary
}

// Binary is the executable for one architecture.
type Binary struct {
	// Architecture is a GOARCH value.
	Architecture string
	// Data is the content of the executable.
	Data []byte
}

// Write writes the image to w as a tar archive of an OCI image layout, and returns the digest of the image index.
// The output is reproducible: it depends only on the fields of i.
func (i Image) Write(w io.Writer) (digest string, err error) {
	index := mutate.Annotations(empty.Index, i.Labels).(v1.ImageIndex)
	for _, binary := range i.Binaries {
		image, err := i.buildImage(binary)
		if err != nil {
			return "", fmt.Errorf("build the %s image: %w", binary.Architecture, err)
		}
		platform := &v1.Platform{OS: "linux", Architecture: binary.Architecture}
		index = mutate.AppendManifests(index, mutate.IndexAddendum{Add: image, Descriptor: v1.Descriptor{Platform: platform}})
	}

	if err := writeArchive(w, i.Name, index); err != nil {
		return "", fmt.Errorf("write the image archive: %w", err)
	}
	hash, err := index.Digest()
	return hash.String(), err
}

func (i Image) buildImage(binary Binary) (v1.Image, error) {
	var buf bytes.Buffer
	tw := tar.NewWriter(&buf)
	if err := addFile(tw, strings.TrimPrefix(i.Entrypoint, "/"), 0o755, binary.Data); err != nil {
		return nil, err
	}
	if err := addFile(tw, "LICENSES", 0o644, i.Licenses); err != nil {
		return nil, err
	}
	if err := tw.Close(); err != nil {
		return nil, err
	}
	open := func() (io.ReadCloser, error) { return io.NopCloser(bytes.NewReader(buf.Bytes())), nil }
	layer, err := tarball.LayerFromOpener(open, tarball.WithMediaType(types.OCILayer),
		tarball.WithCompressionLevel(gzip.DefaultCompression), tarball.WithCompressedCaching)
	if err != nil {
		return nil, err
	}

	created := v1.Time{Time: i.Created.UTC()}
	base := mutate.MediaType(empty.Image, types.OCIManifestSchema1)
	base = mutate.ConfigMediaType(base, types.OCIConfigJSON)
	image, err := mutate.ConfigFile(base, &v1.ConfigFile{
		OS:           "linux",
		Architecture: binary.Architecture,
		Created:      created,
		Config:       v1.Config{User: i.User, Entrypoint: []string{i.Entrypoint}, Labels: i.Labels},
		RootFS:       v1.RootFS{Type: "layers"},
	})
	if err != nil {
		return nil, err
	}

	image, err = mutate.Append(image, mutate.Addendum{Layer: layer, History: v1.History{Created: created}})
	if err != nil {
		return nil, err
	}
	return mutate.Annotations(image, i.Labels).(v1.Image), nil
}

// writeArchive writes index to w as a tar archive of an OCI image layout. It goes through a temporary directory,
// because go-containerregistry's own archive format cannot hold an image index.
func writeArchive(w io.Writer, name string, index v1.ImageIndex) error {
	dir, err := os.MkdirTemp("", "oci-layout")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)

	path, err := layout.Write(dir, empty.Index)
	if err != nil {
		return err
	}
	// containerd and Podman read the image name from these annotations.
	annotations := map[string]string{"io.containerd.image.name": name, "org.opencontainers.image.ref.name": name}
	if err := path.AppendIndex(index, layout.WithAnnotations(annotations)); err != nil {
		return err
	}

	// tar.Writer.AddFS would record owners and modification times.
	files := os.DirFS(dir)
	tw := tar.NewWriter(w)
	err = fs.WalkDir(files, ".", func(file string, entry fs.DirEntry, err error) error {
		if err != nil || file == "." {
			return err
		}
		if entry.IsDir() { // skopeo gives an unlisted directory to root, which fails for any other user
			return tw.WriteHeader(&tar.Header{Typeflag: tar.TypeDir, Name: file + "/", Mode: 0o755, Format: tar.FormatUSTAR})
		}
		data, err := fs.ReadFile(files, file)
		if err != nil {
			return err
		}
		return addFile(tw, file, 0o644, data)
	})
	if err != nil {
		return err
	}
	return tw.Close()
}

// addFile adds a regular file that is owned by root and has no modification time.
func addFile(tw *tar.Writer, name string, mode int64, data []byte) error {
	header := &tar.Header{Name: name, Mode: mode, Size: int64(len(data)), Format: tar.FormatUSTAR}
	if err := tw.WriteHeader(header); err != nil {
		return err
	}
	_, err := tw.Write(data)
	return err
}
