package conformance

import (
	"flag"
	"fmt"
	"os"
	"testing"

	"github.com/clusterparts/clusterparts/internal/netns"
	"github.com/clusterparts/clusterparts/internal/testing/need"
)

const childEnv = "CLUSTERPARTS_CONFORMANCE" // in the environment of the child that TestMain makes

// namespaceError is why this process has no network namespace of its own.
var namespaceError error

// TestMain moves the whole process into a new network namespace, also as root: the suite dials with the default dialer,
// and its Gateways want ports 53, 80 and 443.
func TestMain(m *testing.M) {
	if os.Getenv(childEnv) == "" {
		var code int
		code, namespaceError = netns.Reexec(childEnv + "=1")
		if namespaceError == nil {
			os.Exit(code)
		}
	} else if err := netns.Loopback(); err != nil {
		fmt.Fprintln(os.Stderr, "FAIL:", err)
		os.Exit(1)
	}

	// The suite's tests mostly wait, so more can overlap than there are cores. The command line, parsed later,
	// overrides this.
	flag.Set("test.parallel", "8")
	os.Exit(m.Run())
}

// requireNamespace skips t where the process has no namespace of its own, and fails it where that happens in CI.
func requireNamespace(t *testing.T) {
	t.Helper()
	need.Namespaces(t, namespaceError)
}
