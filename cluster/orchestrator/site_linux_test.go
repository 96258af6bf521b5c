package orchestrator_test

import (
	"context"
	"errors"
	"flag"
	"os"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/internal/box"
	"github.com/clusterparts/clusterparts/internal/site"
	"github.com/clusterparts/clusterparts/internal/testing/need"
)

var long = flag.Bool("long", false,
	"also run the demo, the tutorial and the restore of several machines; they need kubectl")

func skipUnlessLong(t *testing.T) {
	if !*long {
		t.Skip("it runs nightly, with -long")
	}
}

type machine struct {
	*site.Machine
	t    *testing.T
	ctx  context.Context
	node *box.Process

	systemctl string // the command that reaches the machine's systemd; "" if it has none
}

func bootMachines(t *testing.T, names ...string) []*machine {
	return bootProgram(t, "orchestrator", "", names...)
}

// bootProgram returns machines that have one of the programs of TestMain, with these settings.
func bootProgram(t *testing.T, program, settings string, names ...string) (machines []*machine) {
	need.MachinesWithContainers(t)
	need.Programs(t, "curl", "ip", "nft")

	ctx, cancel := context.WithTimeout(t.Context(), 8*time.Minute) // only a hang should need it
	s := must(site.Open(t.TempDir(), site.Program{Name: program, Path: must(os.Executable()), Settings: settings}))
	t.Cleanup(func() {
		for _, m := range machines {
			if log, _ := os.ReadFile(m.Log); t.Failed() {
				t.Logf("the log of %s:\n%s", m.Name, log)
			}
		}
		cancel()
		if err := s.Close(); err != nil {
			t.Error(err)
		}
	})

	for _, name := range names {
		m := &machine{Machine: must(s.Boot(name)), t: t, ctx: ctx}
		m.Env = append(m.Env, "GORACE=atexit_sleep_ms=0")
		machines = append(machines, m)
	}

	return machines
}

func (m *machine) check(err error) {
	m.t.Helper()
	if err != nil {
		m.t.Fatal(err)
	}
}

func (m *machine) start(line string) (said string) {
	m.t.Helper()
	node, said, err := m.StartNode(m.ctx, line)
	m.check(err)
	m.node = node
	return said
}

func (m *machine) join(server *machine, role string) {
	m.t.Helper()
	node, err := m.Join(m.ctx, server.Machine, role)
	m.check(err)
	m.node = node
}

func (m *machine) stop() {
	m.t.Helper()
	m.check(errors.Join(m.node.Signal(syscall.SIGTERM), m.node.Wait()))
}

func (m *machine) succeeds(script, want string) string {
	m.t.Helper()
	said, err := m.Run(m.ctx, nil, script)
	m.check(err)
	if !strings.Contains(said, want) {
		m.t.Fatalf("%s says %q; want %q", script, said, want)
	}
	return said
}

func (m *machine) fails(script, want string) {
	m.t.Helper()
	if said, err := m.Run(m.ctx, nil, script); err == nil || !strings.Contains(said, want) {
		m.t.Errorf("%s says %q, with the error %v; want a failure with %q", script, said, err, want)
	}
}
