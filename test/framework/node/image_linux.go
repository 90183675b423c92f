package node

import (
	"bytes"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"sync"

	"github.com/unstale/unstale/deploy/oci"
)

// Image is the name of the image that is preloaded on every node. It runs test/framework/node/pause, and serves as both
// the sandbox image and the container image of test pods.
const Image = "unstale.test/pause:1"

// pauseImage returns Image as an OCI archive. Only the first call builds it.
var pauseImage = sync.OnceValues(func() ([]byte, error) {
	binary, err := buildPauseBinary()
	if err != nil {
		return nil, err
	}
	image := oci.Image{
		Name:       Image,
		Entrypoint: "/pause",
		Binaries:   []oci.Binary{{Architecture: runtime.GOARCH, Data: binary}},
	}
	var archive bytes.Buffer
	_, err = image.Write(&archive)
	return archive.Bytes(), err
})

// buildPauseBinary compiles the pause command into a static binary, and returns the binary's contents.
func buildPauseBinary() ([]byte, error) {
	dir, err := os.MkdirTemp("", "pause")
	if err != nil {
		return nil, err
	}
	defer os.RemoveAll(dir)

	binary := filepath.Join(dir, "pause")
	build := exec.Command("go", "build", "-trimpath", "-buildvcs=false", "-ldflags", "-s -w", "-o", binary,
		"github.com/unstale/unstale/test/framework/node/pause")
	build.Env = append(os.Environ(), "CGO_ENABLED=0", "GOFLAGS=") // do not inherit the build flags of the tests
	if out, err := build.CombinedOutput(); err != nil {
		return nil, fmt.Errorf("build the image's program: %w: %s", err, out)
	}
	return os.ReadFile(binary)
}
