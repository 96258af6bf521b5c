package netns_test

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/internal/netns"
	"github.com/clusterparts/clusterparts/internal/testing/leak"
	"github.com/clusterparts/clusterparts/internal/testing/need"
	"golang.org/x/sys/unix"
)

// The test binary doubles as the re-executed program: parent calls Reexec, which runs child.
func TestMain(m *testing.M) {
	switch os.Getenv("NETNS_TEST") {
	case "parent":
		code, err := netns.Reexec("NETNS_TEST=child")
		if err != nil {
			fmt.Fprintln(os.Stderr, err)
			os.Exit(99)
		}
		os.Exit(code)
	case "child":
		os.Exit(child())
	case "": // an ordinary user's tests run in a user namespace
		if netns.Permitted() != nil {
			if code, err := netns.Reexec("NETNS_TEST=tests"); err == nil {
				os.Exit(code)
			}
		}
	}

	leak.Main(m)
}

// child runs the commands on its standard input and returns the requested exit code.
func child() int {
	if err := errors.Join(netns.Permitted(), netns.Loopback()); err != nil {
		fmt.Println(err)
		return 98
	}

	ifs, err := net.Interfaces()
	if err != nil || len(ifs) != 1 || ifs[0].Name != "lo" || ifs[0].Flags&net.FlagUp == 0 {
		fmt.Println("interfaces", ifs, err)
		return 97
	}

	in := bufio.NewReader(os.Stdin)
	line, err := in.ReadString('\n')
	if err != nil {
		fmt.Println(err)
		return 96
	}

	var arg int
	fmt.Sscanf(line, "exit %d", &arg)
	switch strings.TrimSpace(line) {
	case "signal":
		c := make(chan os.Signal, 1)
		signal.Notify(c, syscall.SIGTERM)
		fmt.Println("ready")
		fmt.Println("got", <-c)
		return 5
	case "die":
		syscall.Kill(os.Getpid(), syscall.SIGKILL)
		select {}
	case "wait":
		fmt.Println(os.Getpid())
		select {}
	}

	fmt.Printf("uid %d, args %q\n", os.Getuid(), os.Args[1:])
	return arg
}

func require(t *testing.T) {
	t.Helper()
	need.Namespaces(t, netns.Permitted())
}

func newNS(t *testing.T) *netns.NS {
	t.Helper()
	ns, err := netns.New()
	if err != nil {
		t.Fatal(err)
	}

	t.Cleanup(func() {
		if err := ns.Close(); err != nil {
			t.Error(err)
		}
	})

	return ns
}

// current is the namespace that the calling thread is in.
func current(t *testing.T) string {
	t.Helper()
	s, err := os.Readlink("/proc/thread-self/ns/net")
	if err != nil {
		t.Fatal(err)
	}
	return s
}

func TestDo(t *testing.T) {
	require(t)
	leak.Check(t)
	ns := newNS(t)
	home := current(t)
	want := fmt.Sprintf("net:[%d]", ns.ID())

	var got string
	if err := ns.Do(func() error { got = current(t); return nil }); err != nil || got != want || got == home {
		t.Errorf("Do ran in %s, %v; want %s, from %s", got, err, want, home)
	}
	if s, err := os.Readlink(ns.Path()); err != nil || s != want {
		t.Errorf("Path is %s, %v; want %s", s, err, want)
	}
	if err := ns.Do(func() error { return io.ErrNoProgress }); !errors.Is(err, io.ErrNoProgress) {
		t.Errorf("Do returned %v, not its function's error", err)
	}

	after := make(chan bool)
	go func() {
		defer close(after)
		ns.Do(func() error { runtime.Goexit(); return nil })
		t.Error("Do returned though its function ended the goroutine")
	}()

	<-after

	// No thread remains in the namespace, where it could run unrelated goroutines.
	var wg sync.WaitGroup
	for range 50 {
		wg.Go(func() {
			ns.Do(func() error { runtime.Gosched(); return nil })
			if got := current(t); got != home {
				t.Errorf("a goroutine ran in %s", got)
			}
		})
	}

	wg.Wait()
	eventually(t, "no thread in the namespace", func() bool {
		tasks, err := os.ReadDir("/proc/self/task")
		if err != nil {
			t.Fatal(err)
		}

		for _, task := range tasks {
			if s, _ := os.Readlink("/proc/self/task/" + task.Name() + "/ns/net"); s == want {
				return false
			}
		}

		return true
	})

	if s, err := os.Readlink("/proc/self/ns/net"); err != nil || s != home {
		t.Errorf("the process moved to %s, %v", s, err)
	}
}

func eventually(t *testing.T, what string, f func() bool) {
	t.Helper()
	tick := time.NewTicker(time.Millisecond)
	defer tick.Stop()
	for end := time.Now().Add(5 * time.Second); !f(); <-tick.C {
		if time.Now().After(end) {
			t.Fatal("not:", what)
		}
	}
}

func TestClosed(t *testing.T) {
	require(t)
	leak.Check(t)
	ns := newNS(t)
	other := newNS(t)
	ns.Close()
	ns.Close()
	_, lerr := ns.Listen(t.Context(), "tcp", ":0")

	_, perr := ns.ListenPacket(t.Context(), "udp", ":0")
	_, derr := ns.DialContext(t.Context(), "tcp", "127.0.0.1:1")
	for what, err := range map[string]error{
		"Do": ns.Do(func() error { return nil }), "Listen": lerr, "ListenPacket": perr, "DialContext": derr,
		"Up": ns.Up("lo"), "Sysctl": ns.Sysctl("net.ipv4.ip_forward", "1"), "Bridge": ns.Bridge("br"),
		"Veth from": netns.Veth(ns, "a", other, "b"), "Veth to": netns.Veth(other, "b", ns, "a"),
	} {
		if !errors.Is(err, os.ErrClosed) {
			t.Errorf("%s: %v", what, err)
		}
	}
}

func TestNetwork(t *testing.T) {
	require(t)
	leak.Check(t)
	a, b := newNS(t), newNS(t)

	try := func(errs ...error) {
		t.Helper()
		if err := errors.Join(errs...); err != nil {
			t.Fatal(err)
		}
	}

	prefix := netip.MustParsePrefix
	try(netns.Veth(a, "toB", b, "toA"),
		a.AddAddr("toB", prefix("10.1.0.1/24")), b.AddAddr("toA", prefix("10.1.0.2/24")),
		a.AddAddr("toB", prefix("fd01::1/64")), b.AddAddr("toA", prefix("fd01::2/64")),
		b.AddAddr("lo", prefix("10.96.0.1/32")), a.AddRoute(prefix("10.96.0.0/12"), netip.MustParseAddr("10.1.0.2")),
		a.AddRouteDev(prefix("10.97.0.0/16"), "toB"), a.AddRoute(prefix("::/0"), netip.MustParseAddr("fd01::2")),
	)

	for _, address := range []string{"10.1.0.2:0", "[fd01::2]:0", "10.96.0.1:0"} {
		l, err := b.Listen(t.Context(), "tcp", address)
		try(err)
		c, err := a.DialContext(t.Context(), "tcp", l.Addr().String())
		try(err)
		s, err := l.Accept()
		try(err)
		go func() { io.WriteString(s, "hello"); s.Close() }()
		if got, err := io.ReadAll(c); string(got) != "hello" || err != nil {
			t.Errorf("%s: %q, %v", address, got, err)
		}

		if left, err := b.Sockets(); err != nil || len(left) != 1 {
			t.Errorf("b has sockets %q, %v; want the listener", left, err)
		}

		c.Close()
		l.Close()

		p, err := b.ListenPacket(t.Context(), "udp", address)
		try(err)

		c, err = a.DialContext(t.Context(), "udp", p.LocalAddr().String())
		if err != nil {
			t.Fatal(err)
		}

		io.WriteString(c, "packet")
		buf := make([]byte, 100)
		p.SetReadDeadline(time.Now().Add(10 * time.Second))
		if k, _, err := p.ReadFrom(buf); string(buf[:k]) != "packet" || err != nil {
			t.Errorf("%s: %q, %v", address, buf[:k], err)
		}

		c.Close()
		p.Close()
	}

	if left, err := b.Sockets(); err != nil || len(left) != 0 {
		t.Errorf("b still has sockets %q, %v", left, err)
	}
	if _, err := a.DialContext(t.Context(), "tcp", "localhost:1"); err == nil {
		t.Error("a name was dialled")
	}

	_, err := b.Listen(t.Context(), "tcp", "10.1.0.1:0")
	if !errors.Is(err, unix.EADDRNOTAVAIL) {
		t.Errorf("listening on another's address: %v", err)
	}

	try(a.RemoveAddr("toB", prefix("10.1.0.1/24")), a.Down("toB"), a.RemoveLink("toB"))
	if err := b.Up("toA"); err == nil {
		t.Error("the pair of a removed interface is still there")
	}
}

func TestSysctl(t *testing.T) {
	require(t)
	leak.Check(t)

	a, b := newNS(t), newNS(t)
	if err := a.Sysctl("net.ipv4.ip_forward", "1"); err != nil {
		t.Fatal(err)
	}
	if err := a.Sysctl("net/ipv4/conf/lo/rp_filter", "0"); err != nil {
		t.Fatal(err)
	}

	for ns, want := range map[*netns.NS]string{a: "1\n", b: "0\n"} {
		ns.Do(func() error {
			if got, err := os.ReadFile("/proc/sys/net/ipv4/ip_forward"); string(got) != want || err != nil {
				t.Errorf("ip_forward %q, %v; want %q", got, err, want)
			}
			return nil
		})
	}

	if err := a.Sysctl("net.ipv4.no_such", "1"); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("an unknown parameter: %v", err)
	}
}

func TestBridge(t *testing.T) {
	require(t)
	leak.Check(t)

	sw := newNS(t)
	var hosts []*netns.NS
	for i := range 3 {
		h := newNS(t)
		err := errors.Join(netns.Veth(h, "eth0", sw, fmt.Sprint("p", i)),
			h.AddAddr("eth0", netip.PrefixFrom(netip.AddrFrom4([4]byte{10, 0, 0, byte(i + 1)}), 24)))
		if err != nil {
			t.Fatal(err)
		}
		hosts = append(hosts, h)
	}

	if err := sw.Bridge("br0", "p0", "p1"); err != nil {
		t.Fatal(err)
	}
	if err := sw.Enslave("p2", "br0"); err != nil {
		t.Fatal(err)
	}
	if err := sw.Enslave("none", "br0"); err == nil {
		t.Error("an interface that does not exist was joined")
	}

	for i, h := range hosts {
		ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
		_, err := h.DialContext(ctx, "tcp", fmt.Sprintf("10.0.0.%d:1", (i+1)%3+1))
		cancel()
		if !errors.Is(err, unix.ECONNREFUSED) {
			t.Errorf("host %d to its neighbour: %v, want to be refused", i, err)
		}
	}
}

// program runs the parent process as the given user or as the current one.
func program(t *testing.T, uid uint32, input string, args ...string) *exec.Cmd {
	t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), 20*time.Second)
	t.Cleanup(cancel)

	cmd := exec.CommandContext(ctx, "/proc/self/exe", args...)
	cmd.Env = append(os.Environ(), "NETNS_TEST=parent")
	cmd.Dir = "/"

	cmd.Stdin = strings.NewReader(input)
	if uid != uint32(os.Getuid()) {
		cmd.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: uid, Gid: uid}}
	}

	return cmd
}

// users returns the UIDs to test Reexec with. They include "nobody" if the test runs as real root.
func users(t *testing.T) []uint32 {
	t.Helper()
	users := []uint32{uint32(os.Getuid())}
	b, err := os.ReadFile("/proc/self/uid_map")
	if err == nil && os.Getuid() == 0 && strings.Contains(string(b), "4294967295") {
		users = append(users, 65534)
	}
	return users
}

func TestReexec(t *testing.T) {
	for _, uid := range users(t) {
		t.Run(fmt.Sprint("uid ", uid), func(t *testing.T) {
			leak.Check(t)
			// The host may forbid unprivileged namespaces, and the test does not change that setting. CI allows them.
			out, err := program(t, uid, "exit 0\n", "-x", "a b").Output()
			if code := exitCode(t, err); code == 99 {
				need.Namespaces(t, fmt.Errorf("user %d: %w", uid, err))
			} else if want := fmt.Sprintf("uid 0, args %q\n", []string{"-x", "a b"}); code != 0 || string(out) != want {
				t.Errorf("exit code %d, output %q, want %q", code, out, want)
			}

			for input, want := range map[string]int{"exit 7\n": 7, "die\n": 128 + 9, "": 96} {
				if _, err := program(t, uid, input).Output(); exitCode(t, err) != want {
					t.Errorf("%q: %v, want exit code %d", input, err, want)
				}
			}

			cmd := program(t, uid, "signal\n")
			stdout, err := cmd.StdoutPipe()
			if err != nil {
				t.Fatal(err)
			}

			if err := cmd.Start(); err != nil {
				t.Fatal(err)
			}

			lines := bufio.NewReader(stdout)
			if s, err := lines.ReadString('\n'); s != "ready\n" {
				t.Errorf("the child said %q, %v", s, err)
			}

			cmd.Process.Signal(syscall.SIGTERM)
			if s, err := lines.ReadString('\n'); s != "got terminated\n" {
				t.Errorf("the child said %q, %v", s, err)
			}
			if code := exitCode(t, cmd.Wait()); code != 5 {
				t.Errorf("exit code %d, want the child's 5", code)
			}

			// Killing the parent also kills the child.
			cmd = program(t, uid, "wait\n")
			stdout, err = cmd.StdoutPipe()
			if err != nil {
				t.Fatal(err)
			}

			if err := cmd.Start(); err != nil {
				t.Fatal(err)
			}

			var pid int
			if _, err := fmt.Fscan(stdout, &pid); err != nil {
				t.Error(err)
			}

			cmd.Process.Kill()
			stdout.(*os.File).SetReadDeadline(time.Now().Add(10 * time.Second))
			if rest, err := io.ReadAll(stdout); len(rest) != 0 || err != nil { // ends when the child does
				t.Errorf("the child lives on: %q, %v", rest, err)
				syscall.Kill(pid, syscall.SIGKILL)
			}

			cmd.Wait()
		})
	}
}

func exitCode(t *testing.T, err error) int {
	t.Helper()
	var exit *exec.ExitError
	switch {
	case err == nil:
		return 0
	case errors.As(err, &exit):
		return exit.ExitCode()
	}

	t.Fatal(err)
	return -1
}

// Dialing borrows threads, and gives each back in the namespace that it came from.
func TestDialLeavesThreadsAtHome(t *testing.T) {
	ns, err := netns.New()
	if err != nil {
		t.Skip(err)
	}
	defer ns.Close()

	for _, address := range []string{"127.0.0.1:9", "[::1]:9"} {
		c, err := ns.DialContext(t.Context(), "udp", address)
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close()
	}

	if open, err := ns.Sockets(); len(open) != 2 {
		t.Errorf("the namespace has the sockets %q, %v", open, err)
	}

	for limit := time.Now().Add(time.Minute); ; time.Sleep(time.Millisecond) {
		// Those that were thrown away take a moment to end.
		threads, _ := filepath.Glob("/proc/self/task/*/ns/net")
		isInside := func(path string) bool { to, _ := os.Readlink(path); return to == fmt.Sprintf("net:[%d]", ns.ID()) }
		if !slices.ContainsFunc(threads, isInside) {
			return
		}
		if time.Now().After(limit) {
			t.Fatal("a thread has stayed in the namespace")
		}
	}
}
