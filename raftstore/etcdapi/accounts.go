package etcdapi

import (
	"errors"
	"slices"
	"strings"
	"sync"
	"sync/atomic"

	"go.etcd.io/etcd/api/v3/authpb"

	"github.com/clusterparts/clusterparts/raftstore"
)

// root is the name of the user who must exist while authentication is enabled, and of the role that may do everything.
const root = "root"

// accounts is the row with etcd's users and roles.
type accounts struct {
	Enabled  bool
	TokenKey []byte // new each time that authentication is enabled
	Users    map[string]*account
	Roles    map[string][]grant // sorted by key
}

type account struct {
	Hash       []byte // bcrypt's
	NoPassword bool
	Roles      []string // sorted
}

// grant is a role's permission, with the range in etcd's form.
type grant struct {
	Type     authpb.Permission_Type
	Key, End []byte
}

// rights is what a user's roles add up to.
type rights struct {
	user        string
	isRoot      bool
	read, write rangeSet
}

// everybody has the rights of any client while authentication is off.
var everybody = &rights{isRoot: true}

func (a *accounts) rightsOf(user string) *rights {
	r := &rights{user: user, isRoot: slices.Contains(a.Users[user].Roles, root)}
	for _, role := range a.Users[user].Roles {
		for _, g := range a.Roles[role] {
			if g.Type == authpb.Permission_READ || g.Type == authpb.Permission_READWRITE {
				r.read = append(r.read, toRange(g.Key, g.End))
			}
			if g.Type == authpb.Permission_WRITE || g.Type == authpb.Permission_READWRITE {
				r.write = append(r.write, toRange(g.Key, g.End))
			}
		}
	}

	r.read, r.write = mergeRanges(r.read), mergeRanges(r.write)
	return r
}

func (r *rights) mayRead(keys raftstore.Range) bool  { return r.isRoot || r.read.covers(keys) }
func (r *rights) mayWrite(keys raftstore.Range) bool { return r.isRoot || r.write.covers(keys) }

// mayRun looks at both branches. As in etcd, the right to write does not include that to read the previous value.
func (r *rights) mayRun(t *raftstore.Txn) bool {
	if r.isRoot {
		return true
	}

	isDenied := func(op raftstore.Op) bool {
		keys := singleKey(op.Key)
		if op.Query != nil {
			keys = op.Query.Range
		} else if op.Range != nil {
			keys = *op.Range
		}

		switch op.Kind {
		case raftstore.Nested:
			return !r.mayRun(op.Txn)
		case raftstore.GetKey:
			return !r.mayRead(keys)
		case raftstore.PutKey, raftstore.DeleteKey:
			return !r.mayWrite(keys) || op.Prev && !r.mayRead(keys)
		}

		return true // etcd has no other operation
	}

	return !slices.ContainsFunc(t.If, func(c raftstore.Cond) bool { return !r.mayRead(*c.Range) }) &&
		!slices.ContainsFunc(t.Then, isDenied) && !slices.ContainsFunc(t.Else, isDenied)
}

func (r *rights) includes(other *rights) bool {
	return r.isRoot || !other.isRoot &&
		!slices.ContainsFunc(other.read, func(keys raftstore.Range) bool { return !r.mayRead(keys) }) &&
		!slices.ContainsFunc(other.write, func(keys raftstore.Range) bool { return !r.mayWrite(keys) })
}

// rangeSet has sorted ranges that do not touch. Each has From and To, as toRange makes them.
type rangeSet []raftstore.Range

func mergeRanges(ranges []raftstore.Range) (merged rangeSet) {
	slices.SortFunc(ranges, func(a, b raftstore.Range) int { return strings.Compare(a.From, b.From) })
	for _, r := range ranges {
		if last := len(merged) - 1; last >= 0 && r.From <= merged[last].To {
			merged[last].To = max(merged[last].To, r.To)
		} else {
			merged = append(merged, r)
		}
	}
	return merged
}

func (set rangeSet) covers(keys raftstore.Range) bool {
	i, isFound := slices.BinarySearchFunc(set, keys.From, func(r raftstore.Range, from string) int {
		return strings.Compare(r.From, from)
	})
	if !isFound {
		i--
	}
	return i >= 0 && keys.To != "" && keys.From < set[i].To && keys.To <= set[i].To
}

// policy is the accounts at one revision of their row. It does not change.
type policy struct {
	*accounts
	revision raftstore.Revision
	rights   map[string]*rights
}

// policyCache follows the row in the local replica.
type policyCache struct {
	loading   sync.Mutex // held across the read, so that current never goes back
	current   atomic.Pointer[policy]
	checkedAt atomic.Uint64 // a revision of the store that current is not older than
}

var accountsRange = raftstore.Range{From: accountsKey, To: accountsKey + "\x00", KeysOnly: true}

// localPolicy is at least as new as anything that was read from the local replica before the call. It does not
// wait for the replica to be synced, so that such a node still tells its status.
func (s *Server) localPolicy() (*policy, error) {
	cache, now := &s.policies, s.store.Revision()
	if cache.checkedAt.Load() >= now {
		return cache.current.Load(), nil
	}

	var revision raftstore.Revision
	for kv, err := range s.store.Range(s.ctx, accountsRange, raftstore.AtRevision(now)) {
		if errors.As(err, new(*raftstore.CompactedError)) {
			return s.localPolicy()
		} else if err != nil {
			return nil, err
		}
		revision = kv.Mod
	}

	if p := cache.current.Load(); p == nil || p.revision != revision {
		if err := s.loadPolicy(revision); errors.As(err, new(*raftstore.CompactedError)) {
			return s.localPolicy()
		} else if err != nil {
			return nil, err
		}
	}

	cache.checkedAt.Store(now)
	return cache.current.Load(), nil
}

func (s *Server) loadPolicy(wanted raftstore.Revision) error {
	s.policies.loading.Lock()
	defer s.policies.loading.Unlock()

	if p := s.policies.current.Load(); p != nil && p.revision == wanted {
		return nil
	}

	a, revision, err := readRow[accounts](s.ctx, s.store, accountsKey, raftstore.AtRevision(s.store.Revision()))
	if err != nil {
		return err
	}

	p := &policy{a, revision, map[string]*rights{}}
	for name, user := range a.Users {
		if user != nil {
			p.rights[name] = a.rightsOf(name)
		}
	}

	s.policies.current.Store(p)
	return nil
}
