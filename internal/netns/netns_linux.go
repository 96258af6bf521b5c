package netns

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"runtime"
	"strings"
	"sync"
	"time"

	"github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"

	"github.com/clusterparts/clusterparts/internal/rtnetlink"
)

// NS is a network namespace. It is a clusterparts.Network. Its methods are safe for concurrent use.
type NS struct {
	id uint64 // inode

	mu    sync.RWMutex // held while the descriptor or the socket is used
	fd    int          // -1: closed
	route *rtnetlink.Conn
}

// New makes a namespace in which the loopback interface is up, and nothing else is. It needs the right to do so: see
// Permitted.
func New() (*NS, error) {
	return prepare(func() error { return os.NewSyscallError("unshare", unix.Unshare(unix.CLONE_NEWNET)) })
}

// Prepare is New for an empty namespace that another has made. The file stays the caller's.
func Prepare(namespace *os.File) (*NS, error) {
	return prepare(func() error {
		return os.NewSyscallError("setns", unix.Setns(int(namespace.Fd()), unix.CLONE_NEWNET))
	})
}

func prepare(enter func() error) (*NS, error) {
	var ns *NS
	err := onDisposableThread(func() (err error) {
		if err := enter(); err != nil {
			return err
		}

		// Link-local addresses are usable at once, too. A kernel without IPv6, or a /proc that may not be written,
		// has no need of it, or has to live with a second's delay.
		for _, s := range []string{"accept_dad", "dad_transmits"} {
			_ = os.WriteFile("/proc/sys/net/ipv6/conf/default/"+s, []byte("0"), 0)
		}

		ns, err = openThreadNamespace()
		return err
	})

	if err != nil {
		return nil, fmt.Errorf("netns: making a namespace: %w", err)
	}

	if err := ns.Up("lo"); err != nil {
		return nil, errors.Join(err, ns.Close())
	}

	return ns, nil
}

// Self is the namespace of the calling thread, which for a program that only uses this package is the process's.
func Self() (*NS, error) {
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	ns, err := openThreadNamespace()
	if err != nil {
		return nil, fmt.Errorf("netns: opening the process's namespace: %w", err)
	}
	return ns, nil
}

// Open opens the namespace at a path, such as /run/netns/x or /proc/1/ns/net. It needs the right to enter it.
func Open(path string) (ns *NS, err error) {
	fd, err := unix.Open(path, unix.O_RDONLY|unix.O_CLOEXEC|unix.O_NONBLOCK, 0) // a pipe would block
	if err == nil {
		defer unix.Close(fd)
		err = onDisposableThread(func() (err error) {
			if err := unix.Setns(fd, unix.CLONE_NEWNET); err != nil {
				return os.NewSyscallError("setns", err)
			}
			ns, err = openThreadNamespace()
			return err
		})
	}

	if err != nil {
		return nil, fmt.Errorf("netns: opening %s: %w", path, err)
	}

	return ns, nil
}

func openThreadNamespace() (*NS, error) {
	fd, err := unix.Open("/proc/thread-self/ns/net", unix.O_RDONLY|unix.O_CLOEXEC, 0)
	if err != nil {
		return nil, os.NewSyscallError("open /proc/thread-self/ns/net", err)
	}

	var st unix.Stat_t
	if err := unix.Fstat(fd, &st); err != nil {
		return nil, errors.Join(os.NewSyscallError("fstat", err), unix.Close(fd))
	}

	route, err := rtnetlink.Dial("")
	if err != nil {
		return nil, errors.Join(err, unix.Close(fd))
	}

	_ = route.SetOption(netlink.GetStrictCheck, true) // without it, listing some routes only takes longer
	return &NS{id: st.Ino, fd: fd, route: route}, nil
}

// Close lets the namespace go. The kernel removes it, with its interfaces, once no socket or thread is left in it.
func (ns *NS) Close() error {
	ns.mu.Lock()
	defer ns.mu.Unlock()
	if ns.fd < 0 {
		return nil
	}
	ns.route.Close()
	err := os.NewSyscallError("close", unix.Close(ns.fd))
	ns.fd = -1
	return err
}

// ID is the namespace's inode, as in the net:[…] of /proc/self/ns/net.
func (ns *NS) ID() uint64 { return ns.id }

// Path is a file by which this process can find the namespace until Close.
func (ns *NS) Path() string {
	ns.mu.RLock()
	defer ns.mu.RUnlock()
	return fmt.Sprintf("/proc/self/fd/%d", ns.fd)
}

// Do runs f on a thread in the namespace, and returns its error. The thread is thrown away when f returns; goroutines
// that f starts do not run on it, and a process that f starts with Pdeathsig dies with it. Where f ends its goroutine,
// as testing's FailNow does, Do ends the caller's.
func (ns *NS) Do(f func() error) error {
	return onDisposableThread(func() error {
		if err := ns.enterOnThread(); err != nil {
			return fmt.Errorf("netns: entering: %w", err)
		}
		return f()
	})
}

func (ns *NS) enterOnThread() error {
	ns.mu.RLock()
	defer ns.mu.RUnlock()
	if ns.fd < 0 {
		return os.ErrClosed
	}
	return os.NewSyscallError("setns", unix.Setns(ns.fd, unix.CLONE_NEWNET))
}

// onDisposableThread runs f on a thread that nothing else runs on, before or after.
func onDisposableThread(f func() error) error {
	var err error
	exited := true
	done := make(chan struct{})
	go func() {
		defer close(done)
		runtime.LockOSThread()
		if unix.Gettid() == unix.Getpid() {
			// The main thread cannot be thrown away, and /proc/self/ns and /proc/self/net are its. While it is locked
			// here, f runs on another.
			defer runtime.UnlockOSThread()
			err = onDisposableThread(f)
			exited = false
			return
		}

		err = f()
		exited = false
	}()

	<-done
	if exited {
		runtime.Goexit()
	}

	return err
}

// Listen listens in the namespace. The host in the address is an IP address or empty.
func (ns *NS) Listen(ctx context.Context, network, address string) (l net.Listener, err error) {
	err = ns.Do(func() (err error) {
		l, err = (&net.ListenConfig{}).Listen(ctx, network, address)
		return err
	})
	return l, err
}

// ListenPacket opens a packet socket in the namespace. The host in the address is an IP address or empty.
func (ns *NS) ListenPacket(ctx context.Context, network, address string) (c net.PacketConn, err error) {
	err = ns.Do(func() (err error) {
		c, err = (&net.ListenConfig{}).ListenPacket(ctx, network, address)
		return err
	})
	return c, err
}

// Sysctl sets a kernel parameter of the namespace: "net.ipv4.ip_forward", or with slashes where an interface's name
// has a dot.
func (ns *NS) Sysctl(name, value string) error {
	if !strings.Contains(name, "/") {
		name = strings.ReplaceAll(name, ".", "/")
	}
	err := ns.Do(func() error { return os.WriteFile("/proc/sys/"+name, []byte(value), 0) })
	if err != nil {
		return fmt.Errorf("netns: setting %s to %s: %w", name, value, err)
	}
	return nil
}

// Veth makes a pair of interfaces, one in each namespace, and brings both up. They may be the same namespace.
func Veth(a *NS, aName string, b *NS, bName string) error {
	peer, err := b.dupDescriptor()
	if err == nil {
		err = a.WithRouteSocket(func(c *rtnetlink.Conn) error {
			return c.AddVeth(rtnetlink.Veth{Name: aName, PeerName: bName, PeerNamespace: &peer})
		})
		_ = unix.Close(peer)
	}

	if err != nil {
		return fmt.Errorf("netns: making veth %s to %s: %w", aName, bName, err)
	}

	return errors.Join(a.Up(aName), b.Up(bName))
}

// Bridge makes a bridge that joins the interfaces named, and brings it up.
func (ns *NS) Bridge(name string, ports ...string) error {
	err := ns.WithRouteSocket(func(c *rtnetlink.Conn) error { return c.AddBridge(name) })
	if err != nil {
		return fmt.Errorf("netns: making bridge %s: %w", name, err)
	}

	for _, p := range ports {
		if err := ns.Enslave(p, name); err != nil {
			return err
		}
	}

	return ns.Up(name)
}

// Enslave joins an interface to a bridge.
func (ns *NS) Enslave(port, bridge string) error {
	return ns.withLink(port, "joining to "+bridge, func(c *rtnetlink.Conn, p rtnetlink.Link) error {
		br, err := c.Link(bridge)
		if err != nil {
			return err
		}
		return c.SetMaster(p.Index, br.Index)
	})
}

// Up brings an interface up.
func (ns *NS) Up(name string) error {
	return ns.withLink(name, "bringing up", func(c *rtnetlink.Conn, l rtnetlink.Link) error {
		return c.SetLinkFlag(l.Index, unix.IFF_UP, true)
	})
}

// Down takes an interface down.
func (ns *NS) Down(name string) error {
	return ns.withLink(name, "taking down", func(c *rtnetlink.Conn, l rtnetlink.Link) error {
		return c.SetLinkFlag(l.Index, unix.IFF_UP, false)
	})
}

// RemoveLink removes an interface; its pair, where it has one, goes too.
func (ns *NS) RemoveLink(name string) error {
	return ns.withLink(name, "removing", func(c *rtnetlink.Conn, l rtnetlink.Link) error {
		return c.DeleteLink(l.Name)
	})
}

// AddAddr adds an address to an interface. It is usable at once, since duplicate address detection is off.
func (ns *NS) AddAddr(name string, p netip.Prefix) error {
	return ns.withLink(name, "adding "+p.String()+" to", func(c *rtnetlink.Conn, l rtnetlink.Link) error {
		err := c.AddAddr(addrOnLink(l, p))
		if err == nil && p.Addr().Is6() && p.Addr().IsGlobalUnicast() && l.Flags&unix.IFF_UP != 0 {
			err = awaitLocalRoute(c, p.Addr())
		}
		return err
	})
}

// awaitLocalRoute waits until packets for a new IPv6 address are delivered. The kernel adds that route from a work
// queue, even without duplicate address detection, and drops them until then.
func awaitLocalRoute(c *rtnetlink.Conn, addr netip.Addr) error {
	for end := time.Now().Add(time.Minute); time.Now().Before(end); time.Sleep(time.Millisecond) {
		if r, err := c.LookUpRoute(addr); err == nil && r.Type == rtnetlink.Local {
			return nil
		}
	}
	return errors.New("the kernel has added no local route")
}

// RemoveAddr takes the address from the interface.
func (ns *NS) RemoveAddr(name string, p netip.Prefix) error {
	return ns.withLink(name, "removing "+p.String()+" from", func(c *rtnetlink.Conn, l rtnetlink.Link) error {
		return c.DeleteAddr(addrOnLink(l, p))
	})
}

func addrOnLink(l rtnetlink.Link, p netip.Prefix) rtnetlink.Addr {
	a := rtnetlink.Addr{Link: l.Index, Prefix: p}
	if p.Addr().Is6() {
		a.Flags = unix.IFA_F_NODAD
	}
	return a
}

// AddRoute adds a route to dst through a gateway. A route to 0.0.0.0/0 or ::/0 is the default route.
func (ns *NS) AddRoute(dst netip.Prefix, via netip.Addr) error {
	err := ns.WithRouteSocket(func(c *rtnetlink.Conn) error {
		return c.ReplaceRoute(rtnetlink.Route{Dst: dst, Gateway: via})
	})
	if err != nil {
		return fmt.Errorf("netns: routing %s by %s: %w", dst, via, err)
	}
	return nil
}

// AddRouteDev adds a route to dst through an interface.
func (ns *NS) AddRouteDev(dst netip.Prefix, name string) error {
	return ns.withLink(name, "routing "+dst.String()+" by", func(c *rtnetlink.Conn, l rtnetlink.Link) error {
		return c.ReplaceRoute(rtnetlink.Route{Dst: dst, Link: l.Index})
	})
}

// WithRouteSocket calls f with the namespace's route socket. Close waits for f, which must call no other method of ns.
func (ns *NS) WithRouteSocket(f func(c *rtnetlink.Conn) error) error {
	ns.mu.RLock()
	defer ns.mu.RUnlock()
	if ns.fd < 0 {
		return os.ErrClosed
	}
	return f(ns.route)
}

// dupDescriptor is a descriptor of the namespace that the caller closes.
func (ns *NS) dupDescriptor() (int, error) {
	ns.mu.RLock()
	defer ns.mu.RUnlock()
	if ns.fd < 0 {
		return -1, os.ErrClosed
	}
	fd, err := unix.FcntlInt(uintptr(ns.fd), unix.F_DUPFD_CLOEXEC, 0)
	return fd, os.NewSyscallError("fcntl", err)
}

func (ns *NS) withLink(name, doing string, f func(*rtnetlink.Conn, rtnetlink.Link) error) error {
	err := ns.WithRouteSocket(func(c *rtnetlink.Conn) error {
		l, err := c.Link(name)
		if err != nil {
			return err
		}
		return f(c, l)
	})

	if err != nil {
		return fmt.Errorf("netns: %s %s: %w", doing, name, err)
	}

	return nil
}
