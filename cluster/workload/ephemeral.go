package workload

import (
	"context"
	"errors"
	"slices"
	"strings"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/internal/base/cause"
	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/table"
)

// EphemeralClaims returns the claims of the pod's volumes with Ephemeral, as they are to be created for the pod's
// present UID.
func (p *Pod) EphemeralClaims() (claims []Claim) {
	for _, v := range p.Volumes {
		if v.Ephemeral != nil {
			c := *v.Ephemeral
			c.Namespace, c.Name = p.Namespace, p.ephemeralClaimName(v)
			c.Owner, c.PodUID = podPrefix+p.Key(), p.UID()
			claims = append(claims, c)
		}
	}
	return claims
}

// OwnsClaim reports whether a claim may serve as one of the pod's ephemeral volumes. The claim's Owner must be the pod,
// and the claim must not be left from the time when the pod had another UID.
func (p *Pod) OwnsClaim(c Claim) bool {
	return c.Owner == podPrefix+p.Key() && (c.PodUID == "" || c.PodUID == p.UID())
}

func (p *Pod) ephemeralClaimName(v Volume) string { return p.Name + "-" + v.Name }

func (p *Pod) isEphemeralClaim(name string) bool {
	return slices.ContainsFunc(p.Volumes, func(v Volume) bool {
		return v.Ephemeral != nil && p.ephemeralClaimName(v) == name
	})
}

// listEphemeralClaims puts the claims of a named pod's ephemeral volumes among its Claims. So the scheduler, the node
// and a worker's share need not tell them from other claims. old is the pod's stored row, or nil.
func (p *Pod) listEphemeralClaims(old *Pod) {
	if old != nil && slices.ContainsFunc(p.Claims, old.isEphemeralClaim) {
		p.Claims = slices.DeleteFunc(slices.Clone(p.Claims), func(name string) bool {
			isNamed := slices.ContainsFunc(p.Volumes, func(v Volume) bool { return v.Claim == name })
			return old.isEphemeralClaim(name) && !p.isEphemeralClaim(name) && !isNamed
		})
	}

	hasAny := false
	for _, v := range p.Volumes {
		if v.Ephemeral == nil {
			continue
		}

		hasAny = true
		if name := p.ephemeralClaimName(v); !slices.Contains(p.Claims, name) {
			p.Claims = append(slices.Clip(p.Claims), name)
		}
	}

	p.AdmitClaims = hasAny && (p.AdmitClaims || old != nil && old.AdmitClaims)
}

// checkEphemeralClaims refuses a pod whose name and volume make no name for a claim.
func (p *Pod) checkEphemeralClaims() error {
	for i, v := range p.Volumes {
		if v.Ephemeral == nil {
			continue
		}
		if why := checkClaimName(p.ephemeralClaimName(v)); why != "" {
			return fieldError("Pod", p.Key(), indexPath("volumes", i)+".name",
				"names a claim together with the pod's name, and that name "+why)
		}
	}
	return nil
}

// checkOwnsClaimsTx keeps a pod from being placed with a claim that only has the name of an ephemeral volume's.
func (t *Pods) checkOwnsClaimsTx(tx *raftstore.Tx, key string) error {
	kv, _ := tx.Get(podPrefix + key) // the caller has read the row
	if !mayHaveMember(kv.Value, "ephemeral") {
		return nil
	}

	p, err := (*t.decode)(kv.Value)
	if err != nil {
		return err
	}

	for _, wanted := range p.EphemeralClaims() {
		if row, err := t.claims.raw.GetTx(tx, wanted.Key()); err == nil && !p.OwnsClaim(row.Value) {
			return schema.ForeignClaimError(wanted.Key(), row.Value.Owner == wanted.Owner)
		}
	}

	return nil
}

// lostNodeCheck is how often the node of a claim that has outlived its pod is looked at.
const lostNodeCheck = time.Second

// tendEphemeralClaim creates the claim with a key if a pod waits for that, and deletes a claim that has outlived its
// pod's UID. The result says when to look again.
func (b *binder) tendEphemeralClaim(ctx context.Context, key string) (time.Duration, error) {
	row, exists := b.claims.Get(key)
	switch {
	case !exists:
		return 0, b.createEphemeralClaim(ctx, key)
	case row.Value.PodUID == "" || row.Value.Status.Deleting && row.Value.Status.Node == "":
		return 0, nil
	}

	if pod, found := b.PodCache.Get(strings.TrimPrefix(row.Value.Owner, podPrefix)); found {
		if pod.Value.OwnsClaim(row.Value) {
			return 0, nil
		}
	}

	_, err := b.Store.Update(ctx, func(tx *raftstore.Tx) error { return b.discardClaimTx(tx, key) }, b.Fenced())
	return lostNodeCheck, err
}

// discardClaimTx deletes an ephemeral claim unless its pod owns it. A pod that has left a lost node needs the name for
// its next claim, so the row does not wait for that node. The node removes the directory when it is back.
func (b *binder) discardClaimTx(tx *raftstore.Tx, key string) error {
	row, err := b.Claims.raw.GetTx(tx, key)
	c := row.Value
	podKey, isOfPod := strings.CutPrefix(c.Owner, podPrefix)
	if err != nil || c.PodUID == "" || !isOfPod {
		return ignoreNotFound(err)
	}

	pod, err := b.Pods.raw.GetTx(tx, podKey)
	if ignoreNotFound(err) != nil || err == nil && pod.Value.OwnsClaim(c) {
		return err
	}

	node, exists := readNodeTx(tx, c.Status.Node)
	if exists && node.Status.State == "Lost" && !c.hasRetainedDirectoryTx(tx) {
		return b.Claims.removeRowTx(tx, key)
	}

	return b.Claims.collectTx(tx, key)
}

func (b *binder) createEphemeralClaim(ctx context.Context, key string) error {
	row, found := b.findWaitingPod(key)
	if !found {
		return nil
	}

	claims := row.Value.EphemeralClaims()
	claim := claims[slices.IndexFunc(claims, func(c Claim) bool { return c.Key() == key })]
	_, err := b.Store.Update(ctx, func(tx *raftstore.Tx) error {
		if kv, err := tx.Get(claim.Owner); err != nil || kv.Mod != row.Revision { // the claim comes up again
			return ignoreNotFound(err)
		}
		return b.Claims.createTx(tx, claim)
	}, b.Fenced())

	if fault, isInvalid := errors.AsType[*clusterparts.FieldError](err); isInvalid {
		why := schema.UncreatedClaimMessage(key, fault.Error())
		_, err = b.Pods.Report(ctx, row.Value, func(s *PodStatus) {
			s.Cause, s.Message = cause.ClaimNotCreated, why
		}, b.Fenced())
	}

	return err
}

// findWaitingPod returns a pod for which the leader is to create the claim with a key. The names of both the pod and
// its volume may have dashes.
func (b *binder) findWaitingPod(claimKey string) (_ table.Row[*Pod], found bool) {
	_, name, _ := strings.Cut(claimKey, "/")
	for i := range len(claimKey) {
		if claimKey[i] != '-' {
			continue
		}

		row, exists := b.PodCache.Get(claimKey[:i])
		if p := row.Value; exists && p.isEphemeralClaim(name) && !p.AdmitClaims && p.AwaitsClaims() {
			return row, true
		}
	}

	return table.Row[*Pod]{}, false
}

// AwaitsClaims reports whether the pod is at the stage at which its missing [Pod.EphemeralClaims] are created. The pod
// is then admitted, has no node yet, and has not ended.
func (p *Pod) AwaitsClaims() bool {
	return p.Status.Node == "" && p.isActive() && !p.AwaitsAdmission()
}
