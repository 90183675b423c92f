package agent

import (
	"flag"
	"os"
	"testing"

	"github.com/unstale/unstale/test/framework/apiserver"
)

func TestMain(m *testing.M) {
	// Tests mostly wait for grace periods, so run more of them than there are CPUs. The command line can override this default.
	if err := flag.Set("test.parallel", "12"); err != nil {
		panic(err)
	}
	os.Exit(apiserver.Run(m))
}
