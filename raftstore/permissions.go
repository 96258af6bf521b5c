package raftstore

import (
	"slices"

	"github.com/clusterparts/clusterparts/raftstore/internal/acl"
)

// Permission grants a name access to the keys with certain prefixes; "" matches all keys. Write access includes read
// access.
type Permission struct {
	Name  string // a certificate's common name, or one of its DNS names
	Read  []string
	Write []string
	// ClientOnly forbids nodes to use a certificate with this name. If ClientOnly is false, the holder of the
	// certificate can join as a learner, and so read all keys, even if the entry grants nothing.
	ClientOnly bool
}

// Permissions is an access control list. A name without an entry may do nothing, and several entries for one name add
// up. A nil list permits everything.
//
// In [Config] the names are node names. The leader checks the writes that other nodes forward, including nested
// transactions and branches that are not taken. A violation fails with ErrDenied and writes nothing. A node may revoke
// and renew the leases that were granted to it, and all keys attached to a lease are deleted when it ends. Only a node
// that may write all keys (Write has "") can vote, lead, propose a cluster, report peers as gone, and compact; all
// other nodes must be learners. Reads are not restricted, because every node has a full replica. So each node needs an
// entry for its Config.Name; for a learner, one without rights is enough. No node connects to a name without an entry,
// and that name's WaitReady fails with ErrDenied.
//
// Clients (package client) are checked by the node that serves them, also for what they read. Clients that may write
// can have leases, and renew and revoke their own leases. All clients may list peers, statistics and the IDs of leases.
// Backups, hashes, compaction and changes of membership need the permission to write all keys. Only nodes that have
// this permission themselves serve clients.
//
// A program that serves its own clients calls [Permissions.Check] before it executes their requests.
type Permissions []Permission

// Check returns nil if a client with these names may run t, including its reads and conditions. Otherwise Check returns
// ErrDenied with the first violation, or a *clusterparts.FieldError if t is invalid. To check a read, pass a
// transaction that only reads.
func (p Permissions) Check(names []string, t Txn) error {
	own := slices.DeleteFunc(slices.Clone(p), func(r Permission) bool { return !slices.Contains(names, r.Name) })
	return checkPermission(own.compileRules(), names, &t)
}

// clone returns a deep copy. Nil, which permits everything, stays apart from empty, which permits nothing.
func (p Permissions) clone() Permissions {
	p = slices.Clone(p)
	for i := range p {
		p[i].Read, p[i].Write = slices.Clone(p[i].Read), slices.Clone(p[i].Write)
	}
	return p
}

func checkPermission(rules acl.Rules, names []string, t *Txn) error {
	e, err := t.validateAndConvert()
	if err != nil {
		return err
	}
	if why := rules.CheckTxn(names, e, true); why != "" {
		return &violationError{why}
	}
	return nil
}

// violationError is ErrDenied with the first violation.
type violationError struct{ violation string }

func (e *violationError) Error() string { return ErrDenied.Error() + ": " + e.violation }
func (e *violationError) Unwrap() error { return ErrDenied }

// Violation is for a Guest.Check, whose error gets the words of ErrDenied from the store.
func (e *violationError) Violation() string { return e.violation }

func (p Permissions) compileRules() acl.Rules {
	if p == nil {
		return acl.Rules{}
	}
	rules := make([]acl.Rule, len(p))
	for i, r := range p {
		rules[i] = acl.Rule(r)
	}
	return acl.New(rules)
}
