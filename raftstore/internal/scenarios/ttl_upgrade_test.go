package scenarios

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/raftstore"
	storeclient "github.com/clusterparts/clusterparts/raftstore/client"
)

var oldProgram = flag.String("oldnode", "", "the executable of testdata/oldnode, built with v0.5.0")

// oldProcess is a node or a client of v0.5.0.
type oldProcess struct {
	t   *testing.T
	cmd *exec.Cmd
	in  io.WriteCloser
	out *bufio.Scanner
}

func (p *oldProcess) call(command string) string {
	p.t.Helper()
	fmt.Fprintln(p.in, command)
	if !p.out.Scan() {
		p.t.Fatalf("v0.5.0 has ended at %q", command)
	}
	return p.out.Text()
}

func (p *oldProcess) want(command, want string) {
	p.t.Helper()
	if got := p.call(command); got != want {
		p.t.Fatalf("v0.5.0, %s: got %s, want %s", command, got, want)
	}
}

func (p *oldProcess) stop() {
	_ = p.in.Close()
	_ = p.cmd.Wait()
}

// mixedSite runs nodes of this checkout in the test's process, and those of v0.5.0 beside it.
type mixedSite struct {
	t       *testing.T
	ctx     context.Context
	configs map[string]raftstore.Config
	old     map[string]*oldProcess
	current map[string]*raftstore.Store
}

func newMixedSite(t *testing.T) *mixedSite {
	if *oldProgram == "" {
		t.Skip("it runs weekly, with -oldnode")
	}

	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
	t.Cleanup(cancel)
	return &mixedSite{t, ctx, map[string]raftstore.Config{}, map[string]*oldProcess{}, map[string]*raftstore.Store{}}
}

func (m *mixedSite) startProcess(cfg raftstore.Config) *oldProcess {
	cmd := exec.CommandContext(m.ctx, *oldProgram, "-name", cfg.Name, "-dir", cfg.Dir, "-listen", cfg.Listen,
		"-expect", fmt.Sprint(cfg.BootstrapExpect), "-join", strings.Join(cfg.Join, " "))
	cmd.Stderr = os.Stderr

	in, err := cmd.StdinPipe()
	mustSucceed(m.t, err)
	out, err := cmd.StdoutPipe()
	mustSucceed(m.t, err)
	mustSucceed(m.t, cmd.Start())

	p := &oldProcess{m.t, cmd, in, bufio.NewScanner(out)}
	m.t.Cleanup(p.stop)
	return p
}

func (m *mixedSite) addOldNode(name string, founders int) *oldProcess {
	cfg := raftstore.Config{Name: name, Dir: m.t.TempDir(), BootstrapExpect: founders}
	for _, other := range m.configs {
		cfg.Join = append(cfg.Join, other.Listen)
	}

	p := m.startProcess(cfg)
	cfg.Listen = p.call("open")
	m.configs[name], m.old[name] = cfg, p
	return p
}

func (m *mixedSite) openCurrent(cfg raftstore.Config) *raftstore.Store {
	s, err := raftstore.Open(cfg)
	mustSucceed(m.t, err)
	m.t.Cleanup(func() { s.Close() })
	mustSucceed(m.t, s.WaitReady(m.ctx))
	return s
}

func (m *mixedSite) upgrade(name string) {
	m.old[name].stop()
	delete(m.old, name)
	m.current[name] = m.openCurrent(m.configs[name])
}

func (m *mixedSite) connect(name string) (ttlStore, *oldProcess) {
	c, err := storeclient.Open(storeclient.Config{Servers: []string{m.configs[name].Listen}})
	mustSucceed(m.t, err)
	m.t.Cleanup(func() { c.Close() })

	old := m.startProcess(raftstore.Config{})
	old.want("connect "+m.configs[name].Listen, "ok")
	return &outsider{c, "a client of " + name}, old
}

func (m *mixedSite) makeLeader(name string) {
	for m.current["n0"].Stats().Leader != name {
		mustSucceed(m.t, m.ctx.Err())
		for _, p := range m.old {
			p.call("transfer " + name)
		}
		for _, s := range m.current {
			_ = s.TransferLeadership(m.ctx, name)
		}
		time.Sleep(100 * time.Millisecond)
	}
}

// wantNewCalls makes the calls that v0.5.0 lacks, and a conditional put, which always works.
func (m *mixedSite) wantNewCalls(s ttlStore, want error) {
	m.t.Helper()
	for _, o := range []ttlOp{{Call: callPut, TTL: time.Hour}, {Call: callKeep}, {Call: callTouch}, {Call: callAdd}} {
		if _, err := o.send(m.ctx, s, "new"); !errors.Is(err, want) {
			m.t.Fatalf("%s on %s: %v, want %v", o.Call, s.Stats().Name, err, want)
		}
	}

	_, err := s.Put(m.ctx, "plain", nil, raftstore.If(raftstore.Absent("none")))
	mustSucceed(m.t, err)
}

func (m *mixedSite) hashOf(s *raftstore.Store) string {
	hash, rev, err := s.Hash(m.ctx, 0)
	mustSucceed(m.t, err)
	return fmt.Sprint(hash, rev)
}

func TestUpgradeToTTLs(t *testing.T) {
	m := newMixedSite(t)
	for _, name := range []string{"n0", "n1", "n2"} {
		m.addOldNode(name, 3)
	}
	for _, p := range m.old {
		p.want("append old", "ok")
	}

	var clients []ttlStore
	for _, name := range []string{"n0", "n1"} {
		m.upgrade(name)
		for _, leader := range []string{"n2", "n0"} {
			m.makeLeader(leader)
			m.wantNewCalls(m.current[name], raftstore.ErrVersion)

			for _, server := range []string{name, "n2"} {
				newClient, oldClient := m.connect(server)
				m.wantNewCalls(newClient, raftstore.ErrVersion)
				oldClient.want("append old", "ok")
				clients = append(clients, newClient)
			}
			m.old["n2"].want("hash", m.hashOf(m.current[name]))
		}
	}

	m.upgrade("n2")
	s := m.current["n2"]
	for _, c := range append(clients, s, m.current["n0"]) {
		m.wantNewCalls(c, nil)
	}

	// An old client reads a key with a TTL, and its read-modify-write keeps the expiry.
	_, oldClient := m.connect("n1")
	_, err := s.Add(m.ctx, "n", 7, raftstore.TTL(time.Hour))
	mustSucceed(t, err)
	oldClient.want("append n", "ok")
	oldClient.want("get n", "70, version 2")
	if kv, err := s.Get(m.ctx, "n"); err != nil || kv.Expires.IsZero() {
		t.Errorf("the key is %+v, %v", kv, err)
	}

	// Old nodes that join now stop, and never vote. It takes two for a promotion.
	for _, late := range []*oldProcess{m.addOldNode("n3", 0), m.addOldNode("n4", 0)} {
		late.want("get n", "ErrVersion")
	}
	time.Sleep(8 * time.Second)
	m.wantNewCalls(s, nil)
	if voters := s.Stats().Voters; voters != 3 {
		t.Errorf("there are %d voters", voters)
	}
}

func TestReleaseWithoutTTLsRejectsTheData(t *testing.T) {
	m := newMixedSite(t)
	cfg := raftstore.Config{Name: "n0", Dir: t.TempDir(), BootstrapExpect: 1, SnapshotBytes: 4 << 10}

	s := m.openCurrent(cfg)
	m.wantNewCalls(s, nil)
	for s.Stats().Snapshots == 0 {
		_, err := s.Put(m.ctx, "k", make([]byte, 1<<10))
		mustSucceed(t, err)
	}

	var backup bytes.Buffer
	_, err := s.Backup(m.ctx, &backup)
	mustSucceed(t, err)
	path := filepath.Join(t.TempDir(), "backup")
	mustSucceed(t, os.WriteFile(path, backup.Bytes(), 0o600))
	mustSucceed(t, s.Close())

	m.wantLastResult(cfg, "ErrVersion", "open", "hash")
	m.wantLastResult(raftstore.Config{Name: "n0", Dir: t.TempDir()}, "ErrVersion", "restore "+path, "open", "hash")

	// The attempt has done the directory no harm.
	_, err = m.openCurrent(cfg).Get(m.ctx, "new")
	mustSucceed(t, err)
}

// wantLastResult runs commands on v0.5.0 until one fails with ErrVersion.
func (m *mixedSite) wantLastResult(cfg raftstore.Config, want string, commands ...string) {
	p := m.startProcess(cfg)
	defer p.stop()

	var got string
	for _, command := range commands {
		got = p.call(command)
		if got == "ErrVersion" {
			break
		}
	}
	if got != want {
		m.t.Errorf("v0.5.0, %q: got %s, want %s", commands, got, want)
	}
}
