package wireguard

import (
	"crypto/rand"
	"errors"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/internal/chans"
	"github.com/clusterparts/clusterparts/internal/netns"
	"golang.org/x/sys/unix"
	"golang.zx2c4.com/wireguard/conn"
	wg "golang.zx2c4.com/wireguard/device"
	"golang.zx2c4.com/wireguard/tun"
	"golang.zx2c4.com/wireguard/wgctrl/wgtypes"
)

// userspaceDevice is wireguard-go on a persistent TUN link, which drops all packets while no node process has it open.
type userspaceDevice struct {
	deviceConfig
	machine *netns.NS
	engine  *wg.Device
	tun     *quietTUN
	index   uint32
}

// quietTUN tells wireguard-go only of the MTU, up to which it pads. Left to watch the link, it would look for it, and
// open its sockets again, on threads outside the machine's namespace.
type quietTUN struct {
	tun.Device
	mtu atomic.Uint32

	mu     sync.Mutex // wireguard-go closes it when the link is deleted
	events chan tun.Event
	closed bool
}

func (t *quietTUN) MTU() (int, error)        { return int(t.mtu.Load()), nil }
func (t *quietTUN) Events() <-chan tun.Event { return t.events }

func (t *quietTUN) setMTU(mtu uint32) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.mtu.Swap(mtu) != mtu && !t.closed && len(t.events) == 0 {
		t.events <- tun.EventMTUUpdate // it has room for one
	}
}

func (t *quietTUN) Close() error {
	t.mu.Lock()
	if !t.closed {
		close(t.events)
	}
	t.closed = true
	t.mu.Unlock()
	return t.Device.Close()
}

// fragmentingBind is for a path that is narrower than the link. The kernel refuses a batch of packets that are too
// large for it, but fragments single ones.
type fragmentingBind struct{ conn.Bind }

func (b fragmentingBind) Send(packets [][]byte, to conn.Endpoint) error {
	err := b.Bind.Send(packets, to)
	if errors.Is(err, unix.EMSGSIZE) || errors.Is(err, unix.EINVAL) { // the latter on older kernels
		for i := range packets { // the peer drops those that it has already
			err = b.Bind.Send(packets[i:i+1], to)
		}
	}
	return err
}

func openTUN() (tun.Device, error) {
	request, err := unix.NewIfreq(cluster.TunnelLink)
	if err != nil {
		return nil, err
	}

	fd, err := unix.Open("/dev/net/tun", unix.O_RDWR|unix.O_CLOEXEC, 0)
	if err != nil {
		return nil, err
	}

	request.SetUint16(unix.IFF_TUN | unix.IFF_NO_PI | unix.IFF_VNET_HDR)
	if err = unix.IoctlIfreq(fd, unix.TUNSETIFF, request); err == nil {
		err = unix.IoctlSetInt(fd, unix.TUNSETPERSIST, 1)
	}

	if err != nil {
		unix.Close(fd)
		return nil, err
	}

	t, _, err := tun.CreateUnmonitoredTUNFromFD(fd)
	return t, err
}

func (u *userspaceDevice) open() error {
	if _, err := findLink(u.machine, "tun"); err != nil {
		return err
	}

	err := u.machine.Do(func() error {
		t, err := openTUN()
		if err != nil {
			return fmt.Errorf("opening /dev/net/tun: %w", err)
		}

		// Its errors are of single packets, such as one for a worker that has not called yet.
		debug := func(format string, args ...any) { u.log.Debug("wireguard-go", "error", fmt.Sprintf(format, args...)) }
		u.tun = &quietTUN{Device: t, events: make(chan tun.Event, 1)}

		u.engine = wg.NewDevice(u.tun, fragmentingBind{conn.NewStdNetBind()}, &wg.Logger{
			Verbosef: wg.DiscardLogf,
			Errorf:   debug,
		})
		if err := u.engine.IpcSet(fmt.Sprintf("private_key=%x\nlisten_port=%d\n", u.key[:], u.Port)); err != nil {
			return fmt.Errorf("setting up wireguard-go on UDP port %d: %w", u.Port, err)
		}

		if err := u.engine.Up(); err != nil {
			return fmt.Errorf("starting wireguard-go on UDP port %d: %w", u.Port, err)
		}

		return nil
	})

	if err != nil {
		return err
	}

	link, err := findLink(u.machine, "tun")
	u.index = link.Index
	u.tun.setMTU(link.MTU)
	return err
}

func (u *userspaceDevice) repair(afterError bool) (*peerTable, error) {
	link, err := findLink(u.machine, "tun")
	if err != nil {
		return nil, err
	}

	if link.Index == u.index && !afterError && !chans.IsClosed(u.engine.Wait()) {
		u.tun.setMTU(link.MTU)
		return nil, nil
	}

	u.engine.Close()
	return new(newPeerTable()), u.open()
}

func (u *userspaceDevice) configure(changes []wgtypes.PeerConfig) error {
	var text strings.Builder
	for _, c := range changes {
		fmt.Fprintf(&text, "public_key=%x\n", c.PublicKey[:])
		if c.Remove {
			text.WriteString("remove=true\n")
		}
		if c.Endpoint != nil {
			fmt.Fprintf(&text, "endpoint=%v\n", c.Endpoint)
		}
		if c.PersistentKeepaliveInterval != nil {
			fmt.Fprintf(&text, "persistent_keepalive_interval=%d\n", *c.PersistentKeepaliveInterval/time.Second)
		}

		for _, allowed := range c.AllowedIPs {
			fmt.Fprintf(&text, "allowed_ip=%v\n", &allowed)
		}
	}

	if err := u.engine.IpcSet(text.String()); err != nil {
		return fmt.Errorf("configuring the peers of wireguard-go: %w", err)
	}

	return nil
}

func (*userspaceDevice) instance() string  { return rand.Text() }
func (*userspaceDevice) isUserspace() bool { return true }

func (u *userspaceDevice) close() error {
	if u.engine != nil {
		u.engine.Close()
	}
	return u.machine.Close()
}
