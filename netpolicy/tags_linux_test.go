package netpolicy

import (
	"bytes"
	"context"
	"crypto/rand"
	"encoding/binary"
	"errors"
	"io"
	"net"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/clusterparts/clusterparts/internal/testing/nstest"
	"github.com/clusterparts/clusterparts/netpolicy/internal/links"
)

const (
	tagsTable = "bridge clusterparts-policy-tags"

	// A VLAN tag without its priority and ID.
	dot1Q  uint32 = unix.ETH_P_8021Q << 16
	dot1AD uint32 = unix.ETH_P_8021AD << 16
)

type frameReader interface {
	io.Reader
	SetReadDeadline(time.Time) error
}

// openFrames opens a packet socket on a pod's link.
func (s *guideSite) openFrames(h *nstest.Host) (f *os.File, mac net.HardwareAddr) {
	s.must(h.Do(func() error {
		link, err := net.InterfaceByName("node1")
		if err != nil {
			return err
		}

		fd, err := unix.Socket(unix.AF_PACKET, unix.SOCK_RAW|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, 0)
		if err != nil {
			return err
		}

		f, mac = os.NewFile(uintptr(fd), h.Name), link.HardwareAddr
		s.t.Cleanup(func() { f.Close() })
		all := binary.NativeEndian.Uint16([]byte{0, unix.ETH_P_ALL})
		return unix.Bind(fd, &unix.SockaddrLinklayer{Ifindex: link.Index, Protocol: all})
	}))
	return f, mac
}

// taggedDatagram returns the part of a frame after its addresses, for UDP from pod 1 to a port of pod 0.
func taggedDatagram(tags []uint32, port int, text string) (frame []byte) {
	for _, tag := range tags {
		frame = binary.BigEndian.AppendUint32(frame, tag)
	}

	ip := slices.Concat([]byte{0x45, 0, 0, byte(28 + len(text)), 0, 0, 0, 0, 64, unix.IPPROTO_UDP, 0, 0},
		addrs4[17].AsSlice(), addrs4[16].AsSlice())
	var sum uint32
	for word := range slices.Chunk(ip, 2) {
		sum += uint32(binary.BigEndian.Uint16(word))
	}
	binary.BigEndian.PutUint16(ip[10:], ^uint16(sum+sum>>16))

	udp := []byte{0x30, 0, byte(port >> 8), byte(port), 0, byte(8 + len(text)), 0, 0}
	return slices.Concat(frame, []byte{8, 0}, ip, udp, []byte(text))
}

// Each frame first arrives without rules, which shows that the rules are what stops it.
func TestTaggedFramesAreFiltered(t *testing.T) {
	t.Parallel()
	s := newGuideSite(t, true, 2)
	dbLink, dbMAC := s.openFrames(s.pod(0))
	webLink, webMAC := s.openFrames(s.pod(1))

	var db *net.UDPConn
	s.must(s.pod(0).Do(func() (err error) { db, err = net.ListenUDP("udp4", nil); return err }))
	defer db.Close()

	expect := func(when string, in frameReader, want bool, stacks ...[]uint32) {
		t.Helper()
		timeout := map[bool]time.Duration{true: patience, false: 150 * time.Millisecond}[want]
		for _, tags := range stacks {
			text, got := rand.Text(), false
			frame := slices.Concat(dbMAC, webMAC, taggedDatagram(tags, db.LocalAddr().(*net.UDPAddr).Port, text))
			for end := time.Now().Add(timeout); !got && time.Now().Before(end); {
				_, _ = webLink.Write(frame) // may fail until the link is up
				s.must(in.SetReadDeadline(time.Now().Add(50 * time.Millisecond)))
				for buffer, err := make([]byte, 2000), error(nil); !got && err == nil; {
					var n int
					n, err = in.Read(buffer)
					got = bytes.Contains(buffer[:n], []byte(text))
				}
			}

			if got != want {
				t.Errorf("%s: tags %x: arrived %v", when, tags, got)
			}
		}
	}

	const priority = 5 << 13
	single := [][]uint32{nil, {dot1Q | priority}}
	nested := [][]uint32{
		{dot1Q, dot1Q}, {dot1Q, dot1AD}, {dot1AD, dot1Q}, {dot1AD, dot1AD},
		{dot1Q | priority, dot1Q | priority}, {dot1Q, dot1AD, dot1Q}, {dot1Q, dot1Q, dot1Q},
	}
	ofVLANs := [][]uint32{{dot1AD | 5, dot1Q | 7}, {dot1Q, dot1Q | 256}, {dot1Q, dot1Q | 5, dot1Q}}
	ofFilteringBridge := [][]uint32{{dot1AD}, {dot1Q | 1, dot1Q}} // would bypass a bridge that filters VLANs
	expect("without rules", db, true, slices.Concat(single, nested)...)
	expect("without rules", dbLink, true, ofFilteringBridge...)

	e := openEnforcer(t, Config{NetNS: s.router.Path(), PodLinks: s.podLinks()})
	s.must(e.Apply(t.Context(), mustNew(t, ipv4Pods(2))))
	expect("open", db, true, single...)

	s.must(e.Apply(t.Context(), mustNew(t, ipv4Pods(2), isolateDB(t))))
	expect("isolated", db, false, slices.Concat(single, nested, ofVLANs)...)
	expect("on the link", dbLink, true, ofVLANs...)
	expect("on the link", dbLink, false, ofFilteringBridge...)
	if st := e.Stats(); st.Guarded != 2 || st.Repairs != 0 || st.HostWarnings != "" {
		t.Errorf("%+v", st)
	}
}

func TestTagsTableFollowsTheMainTable(t *testing.T) {
	t.Parallel()
	s, p := newGuideSite(t, true, 1), mustNew(t, ipv4Pods(1))
	start := func(cfg Config) *Enforcer {
		cfg.NetNS = s.router.Path()
		e := openEnforcer(t, cfg)
		s.must(e.Apply(t.Context(), p))
		return e
	}
	expect := func(when string, want bool) {
		t.Helper()
		if strings.Contains(s.router.Ruleset(), tagsTable) != want {
			t.Errorf("%s: want the table: %v", when, want)
		}
	}

	for _, c := range []struct {
		cfg  Config
		want bool
	}{
		{Config{PodLinks: s.podLinks()}, true},
		{Config{PodLinks: s.podLinks(), DryRun: true}, false},
		{Config{AllowUnlistedAddrs: true}, false},
		{Config{PodLinks: s.podLinks(), OnClose: Remove}, false},
	} {
		s.must(start(Config{PodLinks: s.podLinks()}).Close())
		s.must(start(c.cfg).Close())
		expect("after Close", c.want)
	}

	e := start(Config{PodLinks: s.podLinks()})
	for i, edit := range []string{
		"delete table " + tagsTable, "flush table " + tagsTable, "add table " + tagsTable + " { flags dormant; }",
	} {
		s.router.Nft(edit)
		awaitStats(t, e, func(st Stats) bool { return st.Repairs == uint64(i+1) })
		expect(edit, true)
	}

	s.router.Nft("flush ruleset")
	awaitStats(t, e, func(st Stats) bool { return st.Repairs >= 5 }) // of both tables
	expect("flushed", true)

	s.must(s.router.RemoveLink(guideBridge))
	s.must(e.WaitRevision(t.Context(), 0))
	expect("without a bridge", false)

	s.must(s.router.Bridge(guideBridge))
	s.must(e.WaitRevision(t.Context(), 0))
	expect("with a new bridge", true)
}

// A closed socket stands for a kernel that fails the requests.
func TestUncheckedLinkFailsTheCall(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		link, remedy string
		sabotage     func(*Enforcer) error
	}{
		{guideBridge, "CONFIG_NF_TABLES_BRIDGE", func(e *Enforcer) error { return e.tagsTable.Close() }},
		{"*", "again", func(e *Enforcer) (err error) {
			l := e.local.links
			l.topology, l.readErr = &links.Map{}, errors.New("never read") // as after a first read that failed
			l.watcher, err = links.Open(e.cfg.NetNS, true, nil)
			if err != nil {
				return err
			}
			return l.watcher.Close()
		}},
	} {
		t.Run(c.remedy, func(t *testing.T) {
			t.Parallel()
			s := newGuideSite(t, true, 1)
			e := openEnforcer(t, Config{NetNS: s.router.Path(), PodLinks: s.podLinks()})
			s.must(e.Apply(t.Context(), mustNew(t, ipv4Pods(1))))
			s.must(e.owner.Do(t.Context(), func(context.Context) error { return c.sabotage(e) }))

			err := e.Apply(t.Context(), mustNew(t, ipv4Pods(1), isolateDB(t)))
			expectLinkError(t, err, c.link, c.remedy)
			expectLinkError(t, e.WaitRevision(t.Context(), 0), c.link, c.remedy)
			if st := e.Stats(); st.Guarded != 0 || st.Unprotected != 1 || errors.Is(err, ErrUnknownNode) {
				t.Errorf("%+v, %v", st, err)
			}

			s.expectDatagrams("isolated", false, datagram{from: s.pod(0), to: s.router, dst: "10.0.0.30"})
			if !strings.Contains(s.router.Ruleset(), tagsTable) {
				t.Error("the table of the bridge was removed")
			}
		})
	}
}
