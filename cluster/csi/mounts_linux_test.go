package csi_test

import (
	"errors"
	"net"
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/clusterparts/clusterparts/cluster/csi"
	"github.com/clusterparts/clusterparts/internal/testing/nstest"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

func TestRealSocketsAndMounts(t *testing.T) {
	scale.Gate(t)

	nstest.WithOwnMounts(t, func() {
		before, _ := os.ReadFile("/proc/self/mountinfo")
		a, dir := newArray(t), t.TempDir()
		a.mount = func(source, target string) error {
			return errors.Join(os.Mkdir(target, 0o755), syscall.Mount(source, target, "", syscall.MS_BIND, ""))
		}

		a.unmount = func(target string) error { return syscall.Unmount(target, 0) }
		a.runCluster(false, func(node string) csi.Config {
			return csi.Config{Drivers: []csi.Driver{{Socket: filepath.Join(dir, node)}}}
		}, func(l *lab) {
			for _, node := range nodeNames { // after their nodes
				socket, err := net.Listen("unix", filepath.Join(dir, node))
				l.check(0, err)
				server := a.newServer(node)
				go server.Serve(socket)
				t.Cleanup(server.Stop)
			}

			l.liveAWholeLife()
			l.putDatabase("n2")
			l.awaitDatabase("n2") // for Close
		})

		if after, _ := os.ReadFile("/proc/self/mountinfo"); len(before) == 0 || string(after) != string(before) {
			t.Errorf("the mounts have changed to:\n%s", after)
		}
	})
}
