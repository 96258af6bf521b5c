package membership

import (
	"errors"

	"github.com/clusterparts/clusterparts/membership/internal/discovery"
	"github.com/clusterparts/clusterparts/membership/internal/identity"
	"github.com/clusterparts/clusterparts/membership/internal/packet"
)

// Errors that a caller can act on. Compare with errors.Is.
var (
	// ErrAddrInUse means that the TCP or UDP port of Config.Listen is taken.
	ErrAddrInUse = errors.New("membership: address already in use")
	// ErrDirInUse means that another member has locked Config.Dir.
	ErrDirInUse = discovery.ErrDirInUse

	// ErrDirVersion means that Config.Dir has an unknown format, probably the format of a later version of this
	// package.
	ErrDirVersion = discovery.ErrDirVersion
	// ErrTooLarge means that attributes, a message or a query exceed their size limit.
	ErrTooLarge = errors.New("membership: too large")
	// ErrAlive means that Forget was called for a member that is up.
	ErrAlive = errors.New("membership: member is alive")
	// ErrBehind means that too many messages are queued for gossip or for a subscriber.
	ErrBehind = errors.New("membership: too many messages are queued")
	// ErrCertificate means that a member's certificate is untrusted or belongs to another member, or that the shared
	// secrets differ. JoinError and Query can return this error.
	ErrCertificate = identity.ErrCertificate
	// ErrNotUp means that Send or QueryMembers named a member that is unknown or down.
	ErrNotUp = errors.New("membership: member is unknown or down")

	// ErrAlone means that the seeds lead to no member but this one.
	ErrAlone = errors.New("membership: the seeds lead to no other member")
	// ErrOtherCluster means that a seed has another Config.Cluster.
	ErrOtherCluster = packet.ErrOtherCluster
	// ErrEncryption means that only one of this member and a seed has Config.Keys.
	ErrEncryption = packet.ErrEncryption
	// ErrNoIdentity means that only one of this member and a seed has Config.TLS.
	ErrNoIdentity = packet.ErrNoIdentity
)
