package loopbacktest

import (
	"bytes"
	"errors"
	"net/netip"
	"os"
	"os/exec"
	"regexp"
	"strings"
	"syscall"
	"testing"

	"github.com/clusterparts/clusterparts/internal/loopback"
	"github.com/clusterparts/clusterparts/internal/netns"
	"github.com/clusterparts/clusterparts/internal/testing/need"
)

// childEnv marks the process that has a network namespace of its own.
const childEnv = "CLUSTERPARTS_LOOPBACKTEST"

func runInNamespace(t *testing.T, test func(*testing.T)) {
	t.Helper()
	if os.Getenv(childEnv) != "" {
		if err := keepOnlyLocalhost(); err != nil {
			t.Fatal(err)
		}
		test(t)
		return
	}

	pattern := "^" + strings.ReplaceAll(regexp.QuoteMeta(t.Name()), "/", "$/^") + "$"
	child := exec.CommandContext(t.Context(), "/proc/self/exe", "-test.v", "-test.timeout=10m", "-test.run="+pattern)
	child.Env = append(os.Environ(), childEnv+"=1")
	child.SysProcAttr = &syscall.SysProcAttr{Cloneflags: syscall.CLONE_NEWNET}
	if netns.Permitted() != nil {
		child.SysProcAttr.Cloneflags |= syscall.CLONE_NEWUSER
		child.SysProcAttr.UidMappings = []syscall.SysProcIDMap{{HostID: os.Getuid(), Size: 1}}
		child.SysProcAttr.GidMappings = []syscall.SysProcIDMap{{HostID: os.Getgid(), Size: 1}}
	}

	var output bytes.Buffer
	child.Stdout, child.Stderr = &output, &output
	need.Namespaces(t, child.Start())

	err := child.Wait()
	if err != nil || !strings.Contains(output.String(), "--- PASS: "+t.Name()+" ") {
		t.Errorf("with 127.0.0.1 alone: %v\n%s", err, &output)
	}
}

func keepOnlyLocalhost() error {
	ns, err := netns.Self()
	if err != nil {
		return err
	}
	defer ns.Close()

	return errors.Join(
		ns.Up("lo"),
		ns.RemoveAddr("lo", netip.PrefixFrom(loopback.Localhost(), 8)),
		ns.AddAddr("lo", netip.PrefixFrom(loopback.Localhost(), 32)),
	)
}
