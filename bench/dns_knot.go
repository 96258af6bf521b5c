package main

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"time"
)

const knotConfig = `server:
  listen: %s@%d
  udp-workers: 1
  tcp-workers: 1
  background-workers: 1
  rundir: %[3]s
database:
  storage: %[3]s
log:
  - target: stderr
    any: error
template:
  - id: default
    storage: %[3]s
    zonefile-sync: -1
    journal-content: none
zone:
  - domain: cluster.local
    file: names.zone
`

// startKnot serves the same names by Knot DNS, on one thread.
func startKnot(ctx context.Context, addr netip.AddrPort) (*dnsServer, error) {
	root, err := filepath.Abs(peerPath("knot"))
	if err != nil {
		return nil, err
	}

	if _, err := os.Stat(root); errors.Is(err, fs.ErrNotExist) {
		return nil, errNoPeer
	}

	dir, err := scratchDir()
	if err != nil {
		return nil, err
	}

	var zone strings.Builder
	zone.WriteString("$ORIGIN cluster.local.\n$TTL 5\n@ SOA ns.dns hostmaster 1 7200 1800 86400 5\n@ NS ns.dns\nns.dns A 127.0.0.1\n")
	for i := range dnsServices {
		name := fmt.Sprintf("s%d.ns%d.svc", i, i%100)
		fmt.Fprintf(&zone, "%s A 10.96.%d.%d\n%[1]s AAAA fd00::%x\n_http._tcp.%[1]s SRV 0 100 80 %[1]s\n",
			name, i>>8, i&255, i)
	}

	config := filepath.Join(dir, "knot.conf")
	if err := errors.Join(os.WriteFile(filepath.Join(dir, "names.zone"), []byte(zone.String()), 0o600),
		os.WriteFile(config, fmt.Appendf(nil, knotConfig, addr.Addr(), addr.Port(), dir), 0o600)); err != nil {
		return nil, err
	}

	cmd := exec.CommandContext(ctx, filepath.Join(root, "usr/sbin/knotd"), "-c", config)
	libraries, err := filepath.Glob(filepath.Join(root, "usr/lib/*-linux-gnu"))
	if err != nil {
		return nil, err
	}

	cmd.Env = append(os.Environ(), "LD_LIBRARY_PATH="+strings.Join(libraries, ":"))
	var wrong strings.Builder

	cmd.Stdout, cmd.Stderr = &wrong, &wrong
	if err := cmd.Start(); err != nil {
		return nil, err
	}

	s := &dnsServer{
		addr: addr,
		cpu:  func() (float64, error) { return processTime(cmd.Process.Pid) },
		close: func() error {
			return errors.Join(cmd.Process.Kill(), ignoreKilled(cmd.Wait()))
		},
	}

	if err := waitForAnswer(ctx, addr, "s1.ns1.svc.cluster.local."); err != nil {
		return nil, errors.Join(fmt.Errorf("%w: %s", err, wrong.String()), s.close())
	}

	return s, nil
}

func ignoreKilled(err error) error {
	if exit := new(exec.ExitError); errors.As(err, &exit) && !exit.Exited() {
		return nil
	}
	return err
}

// waitForAnswer waits until a server resolves a name.
func waitForAnswer(ctx context.Context, addr netip.AddrPort, name string) error {
	ctx, cancel := context.WithTimeout(ctx, 20*time.Second)
	defer cancel()

	r := net.Resolver{PreferGo: true, Dial: func(ctx context.Context, _, _ string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, "udp", addr.String())
	}}

	for {
		_, err := r.LookupHost(ctx, name)
		if err == nil || ctx.Err() != nil {
			return err
		}
		time.Sleep(50 * time.Millisecond)
	}
}

// processTime is the processor time of a process's threads, in microseconds.
func processTime(pid int) (float64, error) {
	files, err := filepath.Glob(fmt.Sprintf("/proc/%d/task/*/schedstat", pid))
	total := 0.0
	for _, f := range files {
		text, err := os.ReadFile(f)
		if err != nil {
			return 0, err
		}

		first, _, _ := strings.Cut(string(text), " ")
		nanos, err := strconv.ParseFloat(first, 64)
		if err != nil {
			return 0, err
		}

		total += nanos / 1000
	}

	return total, err
}
