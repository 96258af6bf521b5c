package site

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/clusterparts/clusterparts/internal/box"
	"github.com/clusterparts/clusterparts/internal/netns"
)

// Site is the network 10.0.0.0/24. Boot, CutPower and Close must not overlap with other calls.
type Site struct {
	// Outside is the host of clients outside the cluster. It is the machines' default route, and forwards nothing.
	Outside *netns.NS

	program  Program
	dir      string
	lan      *box.Switch
	machines int
}

const outsideHost = 254

func hostAddr(host int) netip.Prefix {
	return netip.PrefixFrom(netip.AddrFrom4([4]byte{10, 0, 0, byte(host)}), 24)
}

// Program is the orchestrator that all machines of a site have.
type Program struct {
	Name     string // its Options.Name; default "orchestrator"
	Path     string // of its executable
	Settings string // the text of its settings file
}

// variable returns the name of one of the program's environment variables.
func (p Program) variable(suffix string) string {
	return strings.ToUpper(strings.ReplaceAll(p.Name, "-", "_")) + "_" + suffix
}

// Open makes a site whose files are in a new directory within parent.
func Open(parent string, program Program) (*Site, error) {
	lan, err := box.NewSwitch()
	if err != nil {
		return nil, err
	}

	program.Name = cmp.Or(program.Name, "orchestrator")
	s := &Site{program: program, lan: lan}
	if err := s.plugInOutside(); err != nil {
		return nil, errors.Join(err, s.Close())
	}
	if err := s.install(parent); err != nil {
		return nil, errors.Join(fmt.Errorf("making the site's files: %w", err), s.Close())
	}

	return s, nil
}

func (s *Site) plugInOutside() (err error) {
	s.Outside, err = s.lan.Plug("outside", hostAddr(outsideHost))
	if err != nil {
		return err
	}
	return s.Outside.Sysctl("net.ipv4.ip_forward", "0")
}

// install makes the site's directory, with the program and its settings.
func (s *Site) install(parent string) (err error) {
	s.dir, err = os.MkdirTemp(parent, "orchestrator-")
	if err != nil {
		return err
	}

	if err := os.Symlink(s.program.Path, filepath.Join(s.dir, s.program.Name)); err != nil {
		return err
	}

	return os.WriteFile(s.settingsFile(), []byte(s.program.Settings), 0o600)
}

func (s *Site) settingsFile() string { return filepath.Join(s.dir, "config.yaml") }

// Close ends all that runs in the site, and removes its files.
func (s *Site) Close() error {
	closed := s.lan.Close()
	removed := os.RemoveAll(s.dir)
	return errors.Join(closed, removed)
}

// Machine is one of a site.
type Machine struct {
	*box.Machine
	Home string   // where its commands run
	Lib  string   // its /var/lib, as the caller sees it
	Log  string   // the file that its node's output is added to
	Env  []string // of its commands

	site *Site
}

// mountScript gives a machine its own /var/lib, and no name server.
const mountScript = `mount --bind "$0" /var/lib
touch /run/resolv.conf
[ ! -e /etc/resolv.conf ] || mount --bind /run/resolv.conf /etc/resolv.conf`

// Boot adds an empty machine. The first has the address 10.0.0.1, the second 10.0.0.2, and so on.
func (s *Site) Boot(name string) (*Machine, error) {
	s.machines++
	booted, err := s.lan.Boot(name, hostAddr(s.machines))
	if err != nil {
		return nil, err
	}

	home := filepath.Join(s.dir, name)
	m := &Machine{
		Machine: booted,
		Home:    home,
		Lib:     home + ".lib",
		Log:     home + ".log",
		site:    s,
		Env: []string{
			"HOME=" + home,
			"TMPDIR=" + home,
			"PATH=" + s.dir + ":" + os.Getenv("PATH"),
			s.program.variable("CONFIG") + "=" + s.settingsFile(),
		},
	}
	if err := m.prepare(); err != nil {
		return nil, fmt.Errorf("preparing machine %s: %w", name, err)
	}

	return m, nil
}

func (m *Machine) prepare() error {
	if err := m.Net.AddRoute(netip.MustParsePrefix("0.0.0.0/0"), hostAddr(outsideHost).Addr()); err != nil {
		return err
	}

	if err := os.Mkdir(m.Home, 0o700); err != nil {
		return err
	}
	if err := os.Mkdir(m.Lib, 0o755); err != nil {
		return err
	}

	_, err := m.Box.Run("sh", "-ec", mountScript, m.Lib)
	return err
}

// Start starts a program, which is killed when ctx ends. Words like NAME=value may come before it.
func (m *Machine) Start(ctx context.Context, in io.Reader, out io.Writer, words ...string) (*box.Process, error) {
	cmd := exec.CommandContext(ctx, "env", words...)
	cmd.Dir = m.Home
	cmd.Env = slices.Clone(m.Env)
	cmd.Stdin = in
	cmd.Stdout = out
	cmd.Stderr = out
	cmd.WaitDelay = 10 * time.Second
	return m.Box.Start(cmd)
}

// Run runs a script, and returns all that it has printed. That is also in the error.
func (m *Machine) Run(ctx context.Context, in io.Reader, script string) (string, error) {
	var out strings.Builder
	p, err := m.Start(ctx, in, &out, "sh", "-ec", script)
	if err != nil {
		return "", err
	}
	if err = p.Wait(); err != nil {
		err = fmt.Errorf("%s# %s: %w\n%s", m.Name, script, err, &out)
	}
	return strings.TrimSpace(out.String()), err
}

// StartNode starts a command line with "orchestrator up" or "join", and waits until it says that it is ready.
func (m *Machine) StartNode(ctx context.Context, line string) (node *box.Process, said string, err error) {
	before, _ := os.ReadFile(m.Log) // it may be missing
	log, err := os.OpenFile(m.Log, os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o600)
	if err != nil {
		return nil, "", err
	}
	defer log.Close()

	node, err = m.Start(context.WithoutCancel(ctx), nil, log, "sh", "-c", "exec env "+line)
	if err != nil {
		return nil, "", err
	}

	ctx, cancel := context.WithCancelCause(ctx)
	go func() { cancel(node.Wait()) }()
	for ; ; time.Sleep(10 * time.Millisecond) {
		ended := context.Cause(ctx)
		text, err := os.ReadFile(m.Log)
		said = string(bytes.TrimPrefix(text, before))
		if ended != nil || err != nil {
			return nil, said, fmt.Errorf("the node on %s is not ready: %w\n%s", m.Name, errors.Join(ended, err), said)
		} else if strings.Contains(said, m.Name+" is ready.\n") {
			return node, said, nil
		}
	}
}

// Join makes the machine a "server" or a "worker" of another's cluster.
func (m *Machine) Join(ctx context.Context, server *Machine, role string) (*box.Process, error) {
	program := m.site.program
	token, err := server.Run(ctx, nil, program.Name+" token "+role)
	if err != nil {
		return nil, err
	}

	line := fmt.Sprintf("%s=%s %s join %s", program.variable("TOKEN"), token, program.Name, server.Addr)
	node, _, err := m.StartNode(ctx, line)
	return node, err
}

// Kubeconfig returns the path of a server's kubeconfig, which holds on all machines.
func (m *Machine) Kubeconfig() string { return filepath.Join(m.Lib, m.site.program.Name, "kubeconfig") }
