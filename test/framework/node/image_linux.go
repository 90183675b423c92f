package node

import (
	"bytes"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"sync"

	"github.com/unstale/unstale/deploy/oci"
)

// Image is the name of the image that each node has, of test/framework/node/pause. It is also that of the sandboxes.
const Image = "unstale.test/pause:1"

// pauseImage builds it once.
var pauseImage = sync.OnceValues(func() ([]byte, error) {
	dir, err := os.MkdirTemp("", "pause")
	if err != nil {
		return nil, err
	}
	defer os.RemoveAll(dir)
	program := filepath.Join(dir, "pause")
	build := exec.Command("go", "build", "-trimpath", "-buildvcs=false", "-ldflags", "-s -w", "-o", program,
		"github.com/unstale/unstale/test/framework/node/pause")
	build.Env = append(os.Environ(), "CGO_ENABLED=0", "GOFLAGS=")
	if out, err := build.CombinedOutput(); err != nil {
		return nil, fmt.Errorf("build the image's program: %w: %s", err, out)
	}
	code, err := os.ReadFile(program)
	if err != nil {
		return nil, err
	}
	var archive bytes.Buffer
	_, err = oci.Image{Name: Image, Entrypoint: "/pause",
		Binaries: []oci.Binary{{Architecture: runtime.GOARCH, Data: code}}}.Write(&archive)
	return archive.Bytes(), err
})

func jsonOf(v any) []byte {
	b, err := json.Marshal(v)
	if err != nil {
		panic(err) // it is made of maps and strings here
	}
	return b
}
