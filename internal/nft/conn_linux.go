package nft

import (
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"strconv"
	"strings"
	"sync"
	"syscall"

	"github.com/google/nftables"
	"github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"

	"github.com/clusterparts/clusterparts"
)

// Conn reads and changes one table in one network namespace. It is safe for concurrent use; calls are serialized.
// Contexts are checked before each transaction or dump, but do not interrupt the kernel.
type Conn struct {
	cfg     Config
	lib     *nftables.Conn // for operations on the table as a whole
	nl      *netlink.Conn  // the socket of lib, which also carries our own transactions and dumps
	lock    io.Closer      // nil unless Config.Exclusive is set
	raw     syscall.RawConn
	maxSend int // bytes of one send

	mu            sync.Mutex
	sendBuf       []byte // reused between transactions
	layoutKnown   bool   // gen, unversioned and the leftovers match the kernel
	gen           uint8
	unversioned   map[string]bool // names without a generation suffix: base chains and dynamic sets
	leftovers     []string        // sets and chains of a generation that is not in force
	leftoverIsSet map[string]bool
	reader        *Conn  // nil if this Conn is itself a ConcurrentReader
	epoch         uint32 // of the last change; starts at random, to differ from that of earlier processes
}

// Open opens a socket in a network namespace; it changes nothing.
func Open(cfg Config) (*Conn, error) {
	if !ValidTableName(cfg.Table) {
		return nil, &clusterparts.FieldError{
			Object: "nft.Config",
			Path:   "Table",
			Reason: "must be 1 to 100 letters, digits, '-', '_'",
		}
	}

	var fd int
	if cfg.NetNS != "" {
		f, err := os.Open(cfg.NetNS)
		if err != nil {
			return nil, fmt.Errorf("nft: opening the network namespace: %w", err)
		}
		defer f.Close()
		fd = int(f.Fd())
	}

	c, err := dialConn(cfg, fd)
	if err != nil {
		return nil, err
	}

	c.reader, err = dialConn(cfg, fd)
	if err == nil && cfg.Exclusive {
		c.lock, err = lockTable(cfg, fd)
	}
	if err != nil {
		return nil, errors.Join(err, c.Close())
	}

	return c, nil
}

func dialConn(cfg Config, netns int) (*Conn, error) {
	var nl *netlink.Conn
	lib, err := nftables.New(nftables.AsLasting(), nftables.WithNetNSFd(netns),
		nftables.WithSockOptions(func(socket *netlink.Conn) error { nl = socket; return nil }))
	if err != nil {
		return nil, wrapErrno("opening a socket", err)
	}

	c := &Conn{cfg: cfg, lib: lib, nl: nl, epoch: rand.Uint32()}
	if err := c.configureSocket(); err != nil {
		nl.Close()
		return nil, wrapErrno("setting up a socket", err)
	}

	return c, nil
}

func (c *Conn) configureSocket() error {
	// For an ordinary user, net.core.wmem_max and rmem_max cap these.
	_ = c.nl.SetWriteBuffer(64 << 20)
	_ = c.nl.SetReadBuffer(8 << 20)

	n, err := c.nl.WriteBuffer()
	if err != nil {
		return err
	}

	c.maxSend = n - 64
	if c.cfg.MaxSend > 0 {
		c.maxSend = min(c.maxSend, c.cfg.MaxSend)
	}

	for _, o := range []netlink.ConnOption{netlink.CapAcknowledge, netlink.ExtendedAcknowledge} {
		if err := c.nl.SetOption(o, true); err != nil {
			return err
		}
	}

	c.raw, err = c.nl.SyscallConn()
	return err
}

func wrapErrno(op string, err error) error {
	if errno, ok := errors.AsType[syscall.Errno](err); ok {
		return &Error{Op: op, Err: errno}
	}
	return fmt.Errorf("nft: %s: %w", op, err)
}

// Close closes the sockets and releases the lock. The table stays.
func (c *Conn) Close() error {
	// Not CloseLasting: after it the library would dial anew for each call, possibly in another namespace.
	err := c.nl.Close()
	if c.reader != nil {
		err = errors.Join(err, c.reader.Close())
	}
	if c.lock != nil {
		err = errors.Join(err, c.lock.Close())
	}
	return err
}

// Available checks that nftables with NAT is usable in a network namespace, given as in Config. It creates and deletes
// a table in one transaction, so the table is never visible.
func Available(netns string) error {
	c, err := Open(Config{NetNS: netns, Table: "clusterparts-try-" + strconv.Itoa(os.Getpid())})
	if err != nil {
		return err
	}
	defer c.Close()

	t := c.newBatch(0)
	t.addTable()
	t.addChain(&Chain{Name: "in", Type: Nat, Hook: Prerouting, Priority: PriorityDNAT})
	t.addChain(&Chain{Name: "out", Type: Nat, Hook: Postrouting, Priority: PrioritySNAT})

	for chain, last := range map[string]Expr{"in": IPv4.DNAT(R0, R1), "out": Masquerade} {
		// Each needs its own kernel module.
		t.addRule(chain, &Rule{ID: "try", Exprs: append(IPv4.Match(), IPv4.SrcAddr(R0), SrcPort(R1), RandomBelow(2, R2),
			JenkinsHash(R0, 4, 0, 2, R2), SrcAddrType(R2), LoadCt(CtState, R2), last)}, 0)
	}

	t.delTable()
	return c.sendBatch(t, "trying nftables")
}

func (c *Conn) newBatch(gen uint8) *batch {
	return &batch{
		table:        c.cfg.Table,
		gen:          gen,
		unversioned:  c.unversioned,
		maxListBytes: min(maxElementListBytes, c.maxSend/4),
	}
}

// sendBatch runs a transaction. The kernel processes it before the send returns, so its answers are ready to be read:
// one acknowledgement, or the errors.
func (c *Conn) sendBatch(t *batch, op string) error {
	if t.err != nil {
		return fmt.Errorf("nft: %s: encoding a rule: %w", op, t.err)
	}
	if t.messages == 0 {
		return nil
	}

	last := t.messages - 1
	if err := c.writeSocket(t.finish()); err != nil {
		return wrapErrno(op, err)
	}

	var failure error
	err := c.receiveMessages(func(typ, _ uint16, seq uint32, body []byte) bool {
		if typ != unix.NLMSG_ERROR || len(body) < 4 {
			return true
		}
		if errno := syscall.Errno(-int32(binary.NativeEndian.Uint32(body))); errno != 0 {
			at, isNewRule := t.describeFailure(seq, body)
			failure = &Error{Op: op, At: at, Err: errno, isAtNewRule: isNewRule}
			return false
		}
		return seq != last
	})

	if failure == nil {
		failure = err
	}

	if failure != nil {
		c.drainSocket()
		return failure
	}

	return nil
}

func (c *Conn) writeSocket(b []byte) error {
	var err error
	werr := c.raw.Write(func(fd uintptr) bool {
		err = unix.Sendto(int(fd), b, 0, &unix.SockaddrNetlink{Family: unix.AF_NETLINK})
		return !errors.Is(err, unix.EAGAIN) && !errors.Is(err, unix.EINTR)
	})
	return cmp.Or(werr, err)
}

type receiveBuffer [1 << 16]byte

// receiveBuffers are shared, since a node has a dozen sockets that are mostly idle.
var receiveBuffers = sync.Pool{New: func() any { return new(receiveBuffer) }}

// receiveMessages passes messages to f until f returns false. f must not keep the body.
func (c *Conn) receiveMessages(f func(typ, flags uint16, seq uint32, body []byte) (more bool)) error {
	buffer := receiveBuffers.Get().(*receiveBuffer)
	defer receiveBuffers.Put(buffer)

	for more := true; more; {
		var n int
		var err error
		rerr := c.raw.Read(func(fd uintptr) bool {
			n, _, err = unix.Recvfrom(int(fd), buffer[:], unix.MSG_DONTWAIT)
			return !errors.Is(err, unix.EAGAIN) && !errors.Is(err, unix.EINTR)
		})

		if err = cmp.Or(rerr, err); err != nil {
			return wrapErrno("receiving", err)
		}

		for b := buffer[:n]; len(b) >= 16 && more; {
			l := int(binary.NativeEndian.Uint32(b))
			if l < 16 || l > len(b) {
				return errTruncated
			}
			more = f(binary.NativeEndian.Uint16(b[4:]), binary.NativeEndian.Uint16(b[6:]),
				binary.NativeEndian.Uint32(b[8:]), b[16:l])
			b = b[min(alignedLen(l), len(b)):]
		}
	}

	return nil
}

// drainSocket discards the answers that remain after an error.
func (c *Conn) drainSocket() {
	var first [1]byte // the kernel drops the rest of a datagram
	for err := error(nil); err == nil; {
		cerr := c.raw.Control(func(fd uintptr) { _, _, err = unix.Recvfrom(int(fd), first[:], unix.MSG_DONTWAIT) })
		if cerr != nil {
			return
		}
		if errors.Is(err, unix.EINTR) || errors.Is(err, unix.ENOBUFS) {
			err = nil
		}
	}
}

// describeFailure names the message of the batch that an error refers to, and adds the kernel's own text.
func (t *batch) describeFailure(seq uint32, body []byte) (s string, isNewRule bool) {
	kinds := map[uint16]string{
		msgNewTable: "new table",
		msgDelTable: "delete table",
		msgNewChain: "new chain",
		msgDelChain: "delete chain",
		msgNewRule:  "new rule",
		msgDelRule:  "delete rule",
		msgNewSet:   "new set",
		msgDelSet:   "delete set",
		msgNewElem:  "new elements",
		msgDelElem:  "delete elements",
	}

	for b, i := t.buf, uint32(0); len(b) >= 20; i++ {
		l := int(binary.NativeEndian.Uint32(b))
		typ := binary.NativeEndian.Uint16(b[4:])
		if i == seq && kinds[typ] != "" {
			s, isNewRule = kinds[typ], typ == msgNewRule
			var names []string
			_ = eachAttr(b[20:l], func(a uint16, d []byte) {
				isName := a == 2 || a == 3 && (typ == msgNewChain || typ == msgDelChain) // of a set or chain
				n := decodeString(d)
				if isName && len(n) < 120 && strings.IndexFunc(n, func(r rune) bool { return r < 33 || r > 126 }) < 0 {
					names = append(names, n)
				}
			})

			s = strings.TrimSpace(s + " " + strings.Join(names, " "))
		}

		b = b[l:]
	}

	// With NETLINK_CAP_ACK the body is the errno, the header of the failed message, and attributes.
	if len(body) > 20 {
		_ = eachAttr(body[20:], func(a uint16, d []byte) {
			if a == 1 {
				s += ": " + decodeString(d)
			}
		})
	}

	return s, isNewRule
}
