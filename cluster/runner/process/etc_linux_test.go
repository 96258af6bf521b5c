package process

import (
	"errors"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/clusterparts/clusterparts/cluster/runner"
	"github.com/clusterparts/clusterparts/cluster/workload"
)

// A thread has a directory of the test as its /etc, and stands for the pod. The test changes that directory as the
// machine would.
func TestPodKeepsItsEtcWhenTheMachineChanges(t *testing.T) {
	if !mayMount() {
		t.Skip("it needs CAP_SYS_ADMIN")
	}

	etc := t.TempDir()
	replace := func(name, text string) error {
		return errors.Join(os.WriteFile(filepath.Join(etc, "new"), []byte(text), 0o644),
			os.Rename(filepath.Join(etc, "new"), filepath.Join(etc, name)))
	}

	err := errors.Join(
		replace("resolv.conf", "old\n"), replace("motd", "old\n"), replace("hosts", "127.0.0.1 localhost\n"),
		os.Mkdir(etc+"/sub", 0o755),
		replace("nsswitch.conf", "passwd: files\n hosts : files resolve [!UNAVAIL=return] dns\n"),
		os.Symlink("../../proc/sys/kernel/hostname", etc+"/sub/link"))

	r := runner.Running{
		Pod: workload.Pod{
			Name:    "db-0",
			Service: "db",
			Status:  workload.PodStatus{Addrs: []netip.Addr{netip.MustParseAddr("10.0.0.2")}},
		},
		Dir:   t.TempDir(),
		NetNS: "its own",
		DNS:   runner.DNS{Servers: []netip.Addr{netip.MustParseAddr("10.0.0.1")}, Search: []string{"default.svc"}},
	}

	var out []byte
	err = errors.Join(err, onDisposableThread(func() error {
		if err := unshareMounts(); err != nil {
			return err
		}
		if err := errors.Join(bind(etc, "/etc"), mountEmpty("/run", ""), mountEmpty("/var/run", "")); err != nil {
			return err
		}
		if err := errors.Join(os.MkdirAll("/run/systemd/resolve/socket", 0o755),
			os.MkdirAll("/var/run/nscd/socket", 0o755), makeNamespaces(r, nil, nil, false)); err != nil {
			return err
		}

		replaced := make(chan error)
		go func() { replaced <- errors.Join(replace("resolv.conf", "new\n"), replace("motd", "new\n")) }()

		err := <-replaced
		if err == nil {
			out, err = exec.Command("/bin/sh", "-c",
				"cd /etc; cat resolv.conf motd nsswitch.conf hosts hostname sub/link; ls /run/systemd/resolve; ls /var/run/nscd").Output()
		}

		return err
	}))

	want := "nameserver 10.0.0.1|search default.svc|new|hosts: files dns|passwd: files|10.0.0.2 db-0.db.default.svc db-0|127.0.0.1 localhost|db-0|db-0|"
	if got := strings.ReplaceAll(string(out), "\n", "|"); err != nil || got != want {
		t.Errorf("%q, %v; want %q", got, err, want)
	}
}
