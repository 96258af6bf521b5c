package main

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	mathrand "math/rand/v2"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"syscall"
	"time"

	"github.com/clusterparts/clusterparts/internal/box"
	"github.com/clusterparts/clusterparts/internal/retry"
)

// site is some machines on one link, which no packet leaves.
type site struct {
	lan      *box.Switch
	dir      string
	machines []*siteMachine
}

// siteMachine has its own processes, mounts and network.
type siteMachine struct {
	*box.Machine
	dir     string
	command []string     // that was started last
	process *box.Process // of command
}

// onSite calls measure with new machines, of which the first has boxAddr.
func onSite[T any](machines int, measure func(*site) (T, error)) (result T, err error) {
	s := &site{}
	s.dir, err = scratchDir()
	if err != nil {
		return result, err
	}

	s.lan, err = box.NewSwitch()
	if err != nil {
		return result, fmt.Errorf("%w: %w", errUnjudged, err)
	}
	defer func() { err = errors.Join(err, s.lan.Close(), os.RemoveAll(s.dir)) }()

	if err := os.WriteFile(s.secretFile(), []byte(rand.Text()), 0o600); err != nil {
		return result, err
	}

	addr := netip.MustParseAddr(boxAddr)
	for i := range machines {
		if err := s.boot(fmt.Sprint("n", i+1), addr); err != nil {
			return result, err
		}
		addr = addr.Next()
	}

	return measure(s)
}

func (s *site) secretFile() string { return filepath.Join(s.dir, "secret") }

func (s *site) boot(name string, addr netip.Addr) error {
	booted, err := s.lan.Boot(name, netip.PrefixFrom(addr, 24))
	if err != nil {
		return fmt.Errorf("%w: %w", errUnjudged, err)
	}

	m := &siteMachine{Machine: booted, dir: filepath.Join(s.dir, name)}
	s.machines = append(s.machines, m)

	// No machine has the router's address, but without a route none could connect to a virtual IP.
	routed := m.Net.AddRoute(netip.MustParsePrefix("0.0.0.0/0"), netip.MustParseAddr("192.168.77.254"))
	return errors.Join(routed, os.Mkdir(m.dir, 0o700))
}

func (s *site) named(name string) (*siteMachine, error) {
	i := slices.IndexFunc(s.machines, func(m *siteMachine) bool { return m.Name == name })
	if i < 0 {
		return nil, fmt.Errorf("no machine is called %q", name)
	}
	return s.machines[i], nil
}

func (s *site) allBut(one *siteMachine) []*siteMachine {
	return slices.DeleteFunc(slices.Clone(s.machines), func(m *siteMachine) bool { return m == one })
}

func addrsOf(machines []*siteMachine, port uint16) (addrs []string) {
	for _, m := range machines {
		addrs = append(addrs, m.addrWith(port))
	}
	return addrs
}

func (m *siteMachine) addrWith(port uint16) string { return netip.AddrPortFrom(m.Addr, port).String() }
func (m *siteMachine) logFile() string             { return filepath.Join(m.dir, "output") }
func (m *siteMachine) dataDir() string             { return filepath.Join(m.dir, "data") }

func (m *siteMachine) start(command ...string) error {
	output, err := os.OpenFile(m.logFile(), os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o600)
	if err != nil {
		return err
	}
	defer output.Close()

	cmd := exec.Command(command[0], command[1:]...)
	cmd.Stdout, cmd.Stderr = output, output
	m.command = command
	m.process, err = m.Start(cmd)
	return err
}

// await repeats a check until it succeeds.
func (m *siteMachine) await(ctx context.Context, what string, check func(context.Context) error) error {
	ctx, cancel := context.WithTimeout(ctx, 3*time.Minute)
	defer cancel()

	for err := check(ctx); err != nil; err = check(ctx) {
		if !retry.Sleep(ctx, 200*time.Millisecond) {
			log, _ := os.ReadFile(m.logFile()) // it only explains the error
			return fmt.Errorf("waiting for %s on %s: %w; its log ends with: %s", what, m.Name, err, outputTail(log))
		}
	}

	return nil
}

// control repeats a call of the API of the machine's node until it succeeds, and returns the response.
func (m *siteMachine) control(ctx context.Context, method, path, body string) (response string, err error) {
	err = m.await(ctx, method+" "+path, func(ctx context.Context) (err error) {
		response, err = m.request(ctx, method, controlURL+path, body)
		return err
	})
	return response, err
}

// suffer brings an outage on the machine, out of step with its timers. It returns when the outage began, and when the
// process had ended or the power was gone.
func (m *siteMachine) suffer(ctx context.Context, how outage) (began, ended time.Time, err error) {
	if !retry.Sleep(ctx, time.Second+mathrand.N(3*time.Second)) {
		return began, ended, ctx.Err()
	}

	began = time.Now()
	switch how {
	case kill:
		err = m.process.Kill()
		_ = m.process.Wait() // it reports the signal
	case termination, powerOff:
		err = m.terminate(ctx)
	case powerCut:
	}

	ended = time.Now()
	if err == nil && (how == powerCut || how == powerOff) {
		err = m.CutPower()
	}

	return began, ended, err
}

// terminate waits as long as systemd does.
func (m *siteMachine) terminate(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, 90*time.Second)
	defer cancel()

	stop := context.AfterFunc(ctx, func() { _ = m.process.Kill() }) // Wait reports it
	defer stop()

	if err := errors.Join(m.process.Signal(syscall.SIGTERM), m.process.Wait()); err != nil {
		log, _ := os.ReadFile(m.logFile()) // it only explains the error
		return fmt.Errorf("stopping %s: %w; its log ends with: %s", m.Name, err, outputTail(log))
	}

	return nil
}
