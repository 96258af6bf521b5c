package trust

import (
	"errors"
	"time"
)

// The errors are those of package state.
var (
	ErrExpired      = errors.New("cluster: the token has expired")
	ErrRevoked      = errors.New("cluster: the credential was revoked")
	ErrUnknown      = errors.New("cluster: the cluster does not know the credential")
	ErrOtherCluster = errors.New("cluster: the server is not of the cluster that the credential is for, " +
		"or was restored from a backup that is older than a rotation " +
		`(then move the subdirectory "worker" or "credentials" away, and join with a new token)`)
	ErrNoAuthority = errors.New("cluster: the cluster has no authority of its own: see Config.Token")
)

// Grant says what a key may be. It only ever changes by being revoked, so copies of the grants can be merged in any
// order.
type Grant struct {
	Role    Role      `json:"role"`
	Name    string    `json:"name,omitempty"` // "" for a token that is good for any name
	Token   bool      `json:"token,omitempty"`
	Created time.Time `json:"created"`
	Expires time.Time `json:"expires,omitzero"` // of a token
	Revoked bool      `json:"revoked,omitempty"`

	JoinedWith string `json:"joinedWith,omitempty"` // the ID of a node's token
}

// expiredTokensKept is how long a token is refused as expired, before it is unknown.
const expiredTokensKept = 30 * 24 * time.Hour

// Check returns ErrRevoked, ErrExpired or nil.
func (g Grant) Check(now time.Time) error {
	switch {
	case g.Revoked:
		return ErrRevoked
	case g.Token && !now.Before(g.Expires):
		return ErrExpired
	}
	return nil
}

// IsObsolete reports whether the grant can be dropped.
func (g Grant) IsObsolete(now time.Time) bool {
	return g.Token && now.Sub(g.Expires) > expiredTokensKept
}

// Grants are by KeyID.
type Grants map[string]Grant

// Lacks reports whether a grant would be news. One that another machine's clock may call obsolete is none, or the two
// would add and drop it in turn.
func (all Grants) Lacks(id string, g Grant, now time.Time) bool {
	have, known := all[id]
	return !g.IsObsolete(now.Add(ClockSkew)) && (!known || g.Revoked && !have.Revoked)
}

// Merge adds what others know, drops what is obsolete, and reports whether anything has changed.
func (all Grants) Merge(others Grants, now time.Time) (changed bool) {
	for id, g := range others {
		if all.Lacks(id, g, now) {
			all[id], changed = g, true
		}
	}

	for id, g := range all {
		if g.IsObsolete(now) {
			delete(all, id)
			changed = true
		}
	}

	return changed
}
