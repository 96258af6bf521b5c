package membership

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/certs"
	"github.com/clusterparts/clusterparts/internal/loopback"
	"github.com/clusterparts/clusterparts/internal/validation"
	"github.com/clusterparts/clusterparts/membership/internal/discovery"
	"github.com/clusterparts/clusterparts/membership/internal/identity"
	"github.com/clusterparts/clusterparts/membership/internal/packet"
)

// Config identifies a member and says how it finds the others. Only Name and Cluster are required: with nothing else
// set, the member forms a cluster of one on the loopback interface.
type Config struct {
	// Name is the member's name: an RFC 1123 subdomain of at most 128 characters, unique among live nodes. Required.
	Name string
	// Cluster is the name of the cluster, an RFC 1123 label of at most 63 characters. Every packet and stream carries
	// the name. Traffic with another name is dropped and counted. Required.
	Cluster string
	// Listen is the host and port for both UDP and TCP. A host name is resolved once, by Open. Port 0 picks a free
	// port, which [Members.Addr] returns. Beyond loopback it needs TLS, Keys or Insecure. Default "127.0.0.1:0".
	Listen string
	// Advertise is the address at which other members reach this one. Default: the Listen address or, if that address
	// is unspecified (0.0.0.0, ::), the local address that leads to the seeds and members, else the address of the
	// default route, else the first private address. On Linux, a permanent IPv6 address is used in place of a temporary
	// address. The member's choice is checked every RejoinInterval, and once seeds that are names have resolved; a new
	// address is announced as a new Boot. Port 0 means the listening port.
	Advertise netip.AddrPort
	// Seeds are members to join: "10.0.0.1:7946", "[fd00::1]:7946", "name:7946" (every A and AAAA record), or
	// "_gossip._tcp.example.com" (SRV records). The seeds are retried indefinitely, and may include this member.
	// Without Seeds, SeedsFunc and peers saved in Dir, the member starts a new cluster.
	Seeds []string
	// SeedsFunc returns more seeds. SeedsFunc is called before each round of join attempts, never concurrently. Close
	// cancels the context.
	SeedsFunc func(context.Context) ([]string, error)
	// Dir stores the addresses of known members, so that a restarted member finds them without seeds. The directory is
	// created if needed, and locked: a second Open with the same directory fails. Default: nothing is stored.
	Dir string
	// Keys encrypt and authenticate all traffic with AES-GCM: 16, 24 or 32 bytes each, at most 8. The first key
	// encrypts, and every key decrypts. [Plaintext] among the keys stands for unencrypted traffic. Keys must be empty
	// if TLS comes from a shared secret. Default: the keys that follow from that secret, or else none.
	//
	// With TLS from a CA and no key, packets are not encrypted, so they carry none of the program's data: attributes
	// travel over TLS, at one connection for each member and change, and [Members.Publish] fails. Set a key to gossip
	// both, or Plaintext to gossip them unencrypted.
	Keys [][]byte
	// TLS gives each member an identity, so that a holder of the gossip key cannot impersonate another member. Members
	// sign their messages, and streams use mutual TLS 1.3. Each certificate must verify against RootCAs, be valid for
	// both server and client use, and have the member's name as its common name or as a DNS name.
	//
	// [LoadSecret] and [SecretTLS] make the value from one shared secret, with no CA. Packets are then encrypted too,
	// but every holder of the secret can take any name.
	//
	// The same value can serve as raftstore's Config.TLS, except that ServerName must be empty here: a certificate that
	// all members share is not an identity. GetConfigForClient is called before each connection and at least once a
	// minute, and gossip waits for the call. With that function you can replace certificates and CAs at run time;
	// [LoadTLS] does so from files. raftstore.LoadTLS lists the fields that take effect. VerifyConnection and
	// VerifyPeerCertificate also check the certificate of a member that is known only from gossip, and gossip waits for
	// them too.
	//
	// Set TLS on all members or on none; traffic between the two kinds is dropped and counted. Default: every holder of
	// a key is trusted.
	TLS *tls.Config
	// Insecure lets a member that accepts plain text without TLS listen beyond loopback, where anybody who reaches the
	// port can join and speak for any member. Default: Open fails, also with a custom Network, and so does AddKey with
	// Plaintext.
	Insecure bool
	// Attributes are the member's initial attributes, announced from its first packet on.
	Attributes Attributes
	// MaxAttributes bounds the encoded size of Attributes, in bytes, 1 to 1,048,576. Default 65,536.
	MaxAttributes int
	// Admit is called once for each boot of another member. If Admit returns an error, this member neither reports that
	// member nor gossips about it; after a minute Admit is called again. Calls are made one at a time on a dedicated
	// goroutine. Use the same rule on all members, or their views will differ. Default: every node with the cluster's
	// name and key is admitted.
	Admit func(name string, addr netip.AddrPort) error
	// Network is where the member listens and dials. A Network that only wraps the operating system's network can
	// declare that with a method Unwrap() clusterparts.Network; the machine's addresses are then detected as they are
	// by default. Default: the operating system's network.
	Network clusterparts.Network
	// Preset chooses timings. Default LAN.
	Preset Preset
	// ProbeInterval is the time between two probes of other members, 10 ms to 1 min. On a LAN of n members a crash is
	// suspected after about 2 intervals, and is a failure everywhere 4 × max(1, log10 n) intervals and at most 10
	// rounds of gossip later. Default: the preset's value (LAN: 500 ms).
	ProbeInterval time.Duration
	// ProbeTimeout is how long a probe waits for its ack before indirect probes start. ProbeTimeout must be less than
	// ProbeInterval. Default: the preset's value (LAN: 200 ms).
	ProbeTimeout time.Duration
	// GossipInterval is the time between two rounds of gossip, 10 ms to 1 min. Default: the preset's value (LAN: 100
	// ms).
	GossipInterval time.Duration
	// RejoinInterval is the time between two attempts to reach a failed member or an absent seed, which is what heals
	// partitions; 100 ms to 10 min. Default 5 s.
	RejoinInterval time.Duration
	// ReapAfter is how long a member that failed, stopped or left stays listed, 1 min to a year. Default 24 h.
	ReapAfter time.Duration
	// Logger receives the member's log, including memberlist's log lines. Default: nothing is logged.
	Logger *slog.Logger
}

// Preset is a choice of timings.
type Preset uint8

// The presets: probe interval, probe timeout, gossip interval.
const (
	LAN   Preset = iota // 500 ms, 200 ms, 100 ms: machines of one site
	WAN                 // 3 s, 1.5 s, 300 ms: machines that are 100 ms and more apart
	Local               // 200 ms, 100 ms, 50 ms: processes of one machine
)

const (
	maxName       = 128
	maxKeys       = packet.MaxKeys
	maxAttributes = 1 << 20
	maxMembers    = 20_000
)

// settings is a validated Config with its defaults filled in.
type settings struct {
	Config
	wildcard     netip.Addr // the unspecified address of Listen, if routes decide what is advertised
	encodedAttrs []byte
	keys         *packet.Keyring
	timing       presetTimings

	hasOnlyCA bool // TLS comes from a CA, and Keys was empty: nobody has chosen plain text
}

// presetTimings are the timings that only a Preset can choose.
type presetTimings struct {
	pushPull      time.Duration // between periodic push/pulls; long, because views that differ trigger one anyway
	dial          time.Duration // bounds a dial
	stream        time.Duration // bounds a read or write of a stream
	suspicionMult int           // memberlist's SuspicionMult
}

func (c Config) resolveSettings() (*settings, error) {
	s := &settings{Config: c}
	s.Seeds = slices.Clone(c.Seeds)
	errs := validation.FieldErrors{Object: "membership.Config"}

	if !isValidMemberName(c.Name) {
		errs.Addf("Name", "%q is not an RFC 1123 subdomain of 1 to %d characters", c.Name, maxName)
	}
	if len(c.Cluster) > packet.MaxLabel || !isValidMemberName(c.Cluster) || strings.Contains(c.Cluster, ".") {
		errs.Addf("Cluster", "%q is not an RFC 1123 label of 1 to %d characters", c.Cluster, packet.MaxLabel)
	}

	isListenValid := s.checkAddresses(&errs)
	for i, seed := range c.Seeds {
		if err := discovery.CheckSeed(seed); err != nil {
			errs.Addf(fmt.Sprintf("Seeds[%d]", i), "%q: %v", seed, err)
		}
	}

	errs.MakeAbsolute("Dir", &s.Dir)
	s.resolveKeys(&errs)
	if isListenValid && slices.ContainsFunc(s.Keys, isPlaintext) {
		errs.Check("TLS", s.checkPlaintextAt(s.Listen))
	}
	errs.Check("TLS", identity.CheckConfig(c.TLS, c.Name))
	encodeErr := s.resolveAttributes(&errs)
	s.resolveTimings(&errs)
	if s.Logger == nil {
		s.Logger = slog.New(slog.DiscardHandler)
	}

	var joined interface{ Unwrap() []error }
	if errors.As(errs.Err(), &joined) {
		return nil, errors.Join(append(joined.Unwrap(), encodeErr)...) // one flat list, which also matches ErrTooLarge
	}

	var err error
	s.keys, err = packet.NewKeyring(s.Keys)
	s.Keys = nil // the caller's; the keyring has copies
	return s, err
}

// resolveKeys checks Keys. If there are none, it fills in those of the shared secrets, or else Plaintext.
func (s *settings) resolveKeys(errs *validation.FieldErrors) {
	if len(s.Keys) > maxKeys {
		errs.Addf("Keys", "%d keys, more than %d", len(s.Keys), maxKeys)
	}
	for i, k := range s.Keys {
		if packet.CheckKey(k) != nil {
			errs.Addf(fmt.Sprintf("Keys[%d]", i), "%d bytes, must be 16, 24 or 32", len(k))
		}
	}

	switch secrets := certs.CurrentSecrets(s.TLS); {
	case secrets != nil && len(s.Keys) > 0:
		errs.Add("Keys", "must be empty, since the keys follow from the shared secret in TLS")
	case secrets != nil:
		s.Keys = secrets.GossipKeys()
	case len(s.Keys) == 0:
		s.Keys = [][]byte{Plaintext()}
		s.hasOnlyCA = s.TLS != nil
	}
}

// checkPlaintextAt returns why TLS is needed to accept plain text at addr, or "" if it is not.
func (s *settings) checkPlaintextAt(addr string) string {
	if s.TLS != nil || s.Insecure || !loopback.IsExposed(s.Network, addr) {
		return ""
	}

	return "is required to listen on " + addr + ", or else Keys without Plaintext: anybody who reaches the port " +
		"could join and speak for any member. LoadSecret makes TLS from one shared secret. An existing cluster " +
		"without credentials upgrades with Insecure first, since adding TLS needs all members stopped"
}

// keepsDataOutOfPackets reports whether the program's data may travel only on streams, which TLS encrypts.
func (s *settings) keepsDataOutOfPackets() bool { return s.hasOnlyCA && !s.keys.Encrypts() }

func configError(field, reason string) error {
	return &clusterparts.FieldError{Object: "membership.Config", Path: field, Reason: reason}
}

// resolveAttributes copies, checks and encodes the initial attributes. It adds every fault to errs, and also returns
// the error of the encoding, which matches ErrTooLarge.
func (s *settings) resolveAttributes(errs *validation.FieldErrors) (encodeErr error) {
	switch {
	case s.MaxAttributes == 0:
		s.MaxAttributes = 65_536
	case s.MaxAttributes < 0 || s.MaxAttributes > maxAttributes:
		errs.Addf("MaxAttributes", "%d is not between 1 and %d", s.MaxAttributes, maxAttributes)
		s.MaxAttributes = maxAttributes
	}

	s.Attributes = s.Attributes.Clone()
	s.Attributes.collectFaults(errs, "Attributes.")

	s.encodedAttrs, encodeErr = s.Attributes.encodeLimited(s.MaxAttributes)
	if encodeErr != nil {
		errs.Addf("Attributes", "too large: %v", encodeErr)
	}

	return encodeErr
}

// resolveTimings fills in the durations that are not set, from the preset where it has a value, and checks the others.
func (s *settings) resolveTimings(errs *validation.FieldErrors) {
	probe := 500 * time.Millisecond
	timeout := 200 * time.Millisecond
	gossip := 100 * time.Millisecond
	s.timing = presetTimings{
		pushPull:      2 * time.Minute,
		dial:          2 * time.Second,
		stream:        5 * time.Second,
		suspicionMult: 4,
	}

	switch s.Preset {
	case LAN:
	case WAN:
		probe = 3 * time.Second
		timeout = 1500 * time.Millisecond
		gossip = 300 * time.Millisecond
		s.timing = presetTimings{
			pushPull:      4 * time.Minute,
			dial:          5 * time.Second,
			stream:        30 * time.Second,
			suspicionMult: 6,
		}
	case Local:
		probe = 200 * time.Millisecond
		timeout = 100 * time.Millisecond
		gossip = 50 * time.Millisecond
		s.timing.pushPull = time.Minute
	default:
		errs.Addf("Preset", "%d is not one of LAN, WAN, Local", s.Preset)
	}

	duration := func(d *time.Duration, path string, def, low, high time.Duration) {
		switch {
		case *d == 0:
			*d = def
		case *d < low || *d > high:
			errs.Addf(path, "%v is not between %v and %v", *d, low, high)
		}
	}

	// The default timeout must stay below an interval that the caller has chosen.
	if s.ProbeInterval != 0 {
		timeout = min(timeout, s.ProbeInterval/2)
	}

	duration(&s.ProbeInterval, "ProbeInterval", probe, 10*time.Millisecond, time.Minute)
	duration(&s.ProbeTimeout, "ProbeTimeout", timeout, time.Millisecond, time.Minute)
	if s.ProbeTimeout >= s.ProbeInterval {
		errs.Addf("ProbeTimeout", "%v is not less than ProbeInterval, %v", s.ProbeTimeout, s.ProbeInterval)
	}

	duration(&s.GossipInterval, "GossipInterval", gossip, 10*time.Millisecond, time.Minute)
	duration(&s.RejoinInterval, "RejoinInterval", 5*time.Second, 100*time.Millisecond, 10*time.Minute)
	duration(&s.ReapAfter, "ReapAfter", 24*time.Hour, time.Minute, 366*24*time.Hour)
}

// checkAddresses validates Listen and Advertise, and completes Listen.
func (s *settings) checkAddresses(errs *validation.FieldErrors) (isListenValid bool) {
	s.Listen = cmp.Or(s.Listen, "127.0.0.1:0")
	if strings.HasPrefix(s.Listen, ":") {
		s.Listen = "[::]" + s.Listen
	}

	listen, err := netip.ParseAddrPort(s.Listen)
	switch advertise := s.Advertise.Addr().Unmap(); {
	case err != nil && !isHostNameAndPort(s.Listen):
		errs.Addf("Listen", "%q is not a host and port", s.Listen)
		return false
	case advertise.IsValid():
		if advertise.IsUnspecified() || advertise.IsMulticast() || advertise.Zone() != "" {
			errs.Addf("Advertise", "%s is not an address that others can reach", s.Advertise)
		}
	case listen.Addr().Zone() != "":
		errs.Addf("Listen", "%s has a zone, which other machines cannot use", listen)
		return false
	case listen.Addr().Unmap().IsUnspecified():
		s.wildcard = listen.Addr().Unmap()
	}

	return true
}

func isHostNameAndPort(addr string) bool {
	host, port, _ := strings.Cut(addr, ":")
	_, err := strconv.ParseUint(port, 10, 16)
	return err == nil && strings.Trim(host, "0123456789.") != "" && !strings.ContainsAny(host, " /[]")
}

// detectsAddrs reports whether Attributes.Addrs comes from the machine's interfaces.
func (s *settings) detectsAddrs() bool { return s.usesSystemNetwork() && s.Attributes.Addrs == nil }

func (s *settings) usesSystemNetwork() bool {
	wrapper, ok := s.Network.(interface{ Unwrap() clusterparts.Network })
	return s.Network == nil || ok && wrapper.Unwrap() == clusterparts.SystemNetwork{}
}

// isValidMemberName reports whether name is an RFC 1123 subdomain: labels of a to z, 0 to 9 and inner dashes. This
// excludes '~', the separator in wire names.
func isValidMemberName(name string) bool {
	if len(name) == 0 || len(name) > maxName {
		return false
	}

	for label := range strings.SplitSeq(name, ".") {
		if len(label) == 0 || len(label) > 63 || label[0] == '-' || label[len(label)-1] == '-' {
			return false
		}
		for _, c := range []byte(label) {
			if (c < 'a' || c > 'z') && (c < '0' || c > '9') && c != '-' {
				return false
			}
		}
	}

	return true
}
