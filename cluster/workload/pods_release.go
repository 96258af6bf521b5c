package workload

import (
	"context"
	"maps"
	"slices"
	"strings"

	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/raftstore"
)

// ReleaseFromSet takes a pod out of its set. The pod keeps running, and the set creates another pod. The row becomes
// what [Pod.WithoutSet] returns, so no set adopts the pod unless the caller makes it Adoptable. A StatefulSet has to
// wait until the pod has gone, since it needs the pod's name. Releasing a pod that has no set does nothing. The only
// option that is allowed is raftstore.If. A deleted pod that only waits to be counted by its Job is removed.
//
// Errors: raftstore.ErrNotFound; a *clusterparts.FieldError for a pod that awaits admission; the errors of the store.
func (t *Pods) ReleaseFromSet(
	ctx context.Context, key string, opts ...raftstore.WriteOption,
) (raftstore.Revision, error) {
	return t.store.Update(ctx, func(tx *raftstore.Tx) error { return t.ReleaseFromSetTx(tx, key) }, opts...)
}

// ReleaseFromSetTx is ReleaseFromSet in a transaction.
//
// The API server calls this method. Other programs use [Pods.ReleaseFromSet].
func (t *Pods) ReleaseFromSetTx(tx *raftstore.Tx, key string) error {
	onlyAwaitsSet := false
	err := t.raw.UpdateTx(tx, key, func(p *Pod) error {
		onlyAwaitsSet = p.Origin.Kind != "" && p.Finished() && p.Status.Stop == Delete && !p.Status.Held
		return p.leaveSetTx(tx)
	})
	if err != nil || !onlyAwaitsSet {
		return err
	}

	return t.DeleteTx(tx, key)
}

func (p *Pod) leaveSetTx(tx *raftstore.Tx) error {
	if p.Origin.Kind == "" {
		return nil
	}
	if p.AwaitsAdmission() {
		return fieldError("Pod", p.Key(), "", "awaits admission, and cannot leave its set")
	}

	// The first release has left this field in the revision, which a pod without a set cannot find.
	if p.API.MountToken == nil {
		revision, _ := tx.Get(revisionKey(p.Owner, p.Origin.Template)) // an error of the store also fails tx
		if schema.DeclinesToken(revision.Value) {
			p.API.MountToken = new(false)
		}
	}

	if p.Origin.Kind == DaemonSet && p.Status.Node == "" {
		pinned := p.ForScheduler()
		p.NodeAffinity, p.Tolerations = pinned.NodeAffinity, pinned.Tolerations
	}

	*p = p.WithoutSet()
	return nil
}

// WithoutSet returns the pod as it is after [Pods.ReleaseFromSet]: without Owner, Origin and [LabelSet]. The pod has
// DeleteOnEviction, since nobody wants another copy of it. A pod that has no set is returned unchanged. WithoutSet does
// not modify p's maps and slices.
//
// The API server calls this method. Other programs use [Pods.ReleaseFromSet], and read the pod again.
func (p Pod) WithoutSet() Pod {
	if p.Origin.Kind == "" {
		return p
	}
	if p.Origin.Kind == StatefulSet {
		p.spellOutIdentity()
	}

	p.Labels = maps.Clone(p.Labels)
	delete(p.Labels, LabelSet)

	p.Owner, p.Origin = "", Origin{}
	p.DeleteOnEviction = true
	return p
}

// spellOutIdentity writes down what follows from being a StatefulSet's pod: the host name, and which claims the names
// of the claim templates stand for.
func (p *Pod) spellOutIdentity() {
	if p.Hostname != "" {
		p.Hostname = ""
		if !strings.Contains(p.Name, ".") {
			p.Hostname = p.Name
		}
	}

	for _, claim := range p.Claims {
		template, isOwn := strings.CutSuffix(claim, "-"+p.Name)
		if !isOwn {
			continue
		}

		// The claim takes the place of any volume of that name, as in Pod.Volume.
		volume := Volume{Name: template, Claim: claim}
		i := slices.IndexFunc(p.Volumes, func(v Volume) bool { return v.Name == template })
		if i >= 0 && p.Volumes[i].Claim != claim {
			p.Volumes = slices.Clone(p.Volumes)
			p.Volumes[i] = volume
		} else if i < 0 && p.mountsVolume(template) {
			p.Volumes = append(slices.Clip(p.Volumes), volume)
		}

		p.Security.renameClaim(template, claim)
		for _, list := range []*[]Container{&p.Init, &p.Containers, &p.Debug} {
			*list = slices.Clone(*list)
			for i := range *list {
				(*list)[i].Security.renameClaim(template, claim)
			}
		}
	}
}

func (p *Pod) mountsVolume(name string) bool {
	mounts := p.Mounts
	for _, c := range slices.Concat(p.Init, p.Containers, p.Debug) {
		mounts = append(slices.Clip(mounts), c.Mounts...)
	}
	return slices.ContainsFunc(mounts, func(m Mount) bool { return m.Volume == name })
}

func (s *Security) renameClaim(from, to string) {
	if i := slices.Index(s.ReadOnlyClaims, from); i >= 0 {
		s.ReadOnlyClaims = slices.Clone(s.ReadOnlyClaims)
		s.ReadOnlyClaims[i] = to
	}
}

// collectTx removes a pod whose owner is gone, or releases the pod if it survives its set.
func (t *Pods) collectTx(tx *raftstore.Tx, key string) error {
	kv, _ := tx.Get(podPrefix + key) // the next call meets the same error
	if !mayHaveMember(kv.Value, "survivesSet") {
		return t.discardTx(tx, key)
	}

	row, err := t.raw.GetTx(tx, key)
	if err != nil || !row.Value.survivesItsSet() {
		return t.discardTx(tx, key)
	}

	return t.raw.UpdateTx(tx, key, func(p *Pod) error {
		p.Adoptable = true
		return p.leaveSetTx(tx)
	})
}

func (p *Pod) survivesItsSet() bool {
	return p.SurvivesSet && p.Origin.Kind != "" && p.Status.Stop != Delete && !p.AwaitsAdmission()
}
