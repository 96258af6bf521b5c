package workload

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/scheduler"
)

// listClaims returns the keys of those that are not being deleted.
func (l *upgradeLab) listClaims() (keys []string) {
	for row, err := range l.Claims.All(l.Context()) {
		l.check(nil, err)
		if !row.Value.Status.Deleting {
			keys = append(keys, row.Key)
		}
	}
	return keys
}

// refusedAt returns a function that expects a write to be refused for a field.
func (l *upgradeLab) refusedAt(path string) func(raftstore.Revision, error) {
	return func(_ raftstore.Revision, err error) {
		l.Helper()
		f, ok := errors.AsType[*clusterparts.FieldError](err)
		if !ok || f.Path != path || strings.HasPrefix(f.Reason, "and ") {
			l.Errorf("%v; want it refused for %q", err, path)
		}
	}
}

func database(replicas int) Set {
	return Set{Kind: StatefulSet, Replicas: replicas, Unordered: true, Claims: []Claim{{Name: "data"}}}
}

func TestClaimsOfAStatefulSetCannotChange(t *testing.T) {
	inUpgradeLab(t, "", manifestPrefix, func(l *upgradeLab) {
		l.leadWith(FromManifest)
		set := database(1)
		l.check(l.Sets.Put(l.Context(), "default/db", set))
		l.put("StatefulSet", claimTemplateText, "web:1")

		for _, set.Claims = range [][]Claim{
			nil,
			{{Name: "data", Shared: true}},
			{{Name: "data"}, {Name: "wal"}},
			{{Name: "renamed"}},
		} {
			l.refusedAt("claims")(l.Sets.Put(l.Context(), "default/db", set))
		}

		l.refusedAt("spec.volumeClaimTemplates")(l.Manifests.Put(l.Context(), databaseKey,
			yamlToJSON(l, unreadManifest("StatefulSet", "", "web:1"))))

		l.check(l.store.Put(l.Context(), setPrefix+"default/db", encodeTree(set))) // past the table
		l.check(l.Pods.Delete(l.Context(), "default/db-0"))
		if p := l.settle()[0]; l.status("default/db").State != Invalid || fmt.Sprint(p.Claims) != "[data-db-0]" {
			l.Errorf("%s, and the pod has %v", l.status("default/db").State, p.Claims)
		}
	})
}

func TestClaimsStayOnceTheSetIsToLeaveThem(t *testing.T) {
	scale.Gate(t)

	for _, claims := range []int{2, 2*maxPodsPerWrite + 1} {
		inUpgradeLab(t, fmt.Sprint(claims), manifestPrefix, func(l *upgradeLab) {
			set := database(0)
			set.DeleteClaimsWithSet = true
			created, err := l.Sets.Put(l.Context(), "default/db", set)
			l.check(nil, err)

			l.check(l.store.Update(l.Context(), func(tx *raftstore.Tx) (err error) {
				for i := range claims {
					err = errors.Join(err, l.Claims.PutTx(tx, fmt.Sprint("default/data-db-", i), Claim{
						Owner:        setPrefix + "default/db",
						OwnerCreated: created,
					}))
				}
				return err
			}))

			l.check(l.Sets.Put(l.Context(), "default/db", database(0)))
			_, err = l.Sets.Delete(l.Context(), "default/db") // no controller has run
			if errors.Is(err, raftstore.ErrConflict) != (claims > 2) {
				l.Fatal(err)
			}

			l.leadWith(FromManifest)
			l.settle()
			l.check(l.Sets.Delete(l.Context(), "default/db"))
			l.settle()
			if len(l.listClaims()) != claims {
				l.Errorf("%d claims are left", len(l.listClaims()))
			}
		})
	}
}

func TestASetOfTheSameNameTakesNoClaims(t *testing.T) {
	inUpgradeLab(t, "", manifestPrefix, func(l *upgradeLab) {
		l.leadWith(FromManifest)
		l.check(l.Sets.Put(l.Context(), "default/web", database(2)))
		l.settle()
		l.put("StatefulSet", "persistentVolumeClaimRetentionPolicy: {whenDeleted: Delete}, "+claimTemplateText, "web:1")
		l.check(l.Manifests.Delete(l.Context(), databaseKey))
		l.expectPodsAndClaims("the other set has come and gone", 2)
	})
}

func TestANewSetGetsNoClaimThatIsAboutToBeDeleted(t *testing.T) {
	inUpgradeLab(t, "", manifestPrefix, func(l *upgradeLab) {
		l.check(l.Claims.Put(l.Context(), "default/data-db-0", Claim{Owner: setPrefix + "default/db", OwnerCreated: 1}))
		set := database(1)
		c := &ownerController{Env: &Env{Tables: l.Tables}}
		var err error
		c.PodCache, err = l.Pods.OpenCache(l.Context())
		l.check(nil, err)
		defer c.PodCache.Close()

		m := &managedSet{owner: setPrefix + "default/db", row: raftstore.KV{Create: 9}, set: set}
		changes, err := Plan(Input{Key: "default/db", Owner: m.owner, Created: 9, Set: set, Now: time.Now()})
		c.dropBlockedPods(l.Context(), m, &changes)
		if err != nil || len(changes.Create)+len(changes.CreateClaims) > 0 {
			l.Errorf("%v, %+v", err, changes)
		}
	})
}

func TestSlipsThatWouldDeleteClaimsAreRefused(t *testing.T) {
	scale.Gate(t)

	inUpgradeLab(t, "", manifestPrefix, func(l *upgradeLab) {
		l.leadWith(FromManifest)
		set := database(0)
		set.DeleteClaimsWithSet, set.DeleteClaimsOnScaleDown = true, true
		set.Autoscale = &Autoscale{Min: 2, Max: 3, Targets: []Target{{Metric: "m", PerPod: 1}}}
		l.check(l.Sets.Put(l.Context(), "default/db", set))
		l.expectPodsAndClaims("the start", 2)

		update := func(change func(*Set)) (raftstore.Revision, error) {
			return l.Sets.Update(l.Context(), "default/db", func(s *Set) error { change(s); return nil })
		}

		l.refusedAt("replicas")(update(func(s *Set) { s.Autoscale = nil }))
		l.refusedAt("owner")(update(func(s *Set) { s.Owner = "/slip" }))
		l.refusedAt("owner")(l.Claims.Put(l.Context(), "default/data-db-0", Claim{Owner: "/slip"}))
		l.expectPodsAndClaims("the slips", 2)
	})

	inUpgradeLab(t, "rollback", "/apps/", func(l *upgradeLab) {
		const spec = "persistentVolumeClaimRetentionPolicy: {whenScaled: Delete}, " + claimTemplateText
		l.leadWith(FromManifest)
		l.put("StatefulSet", spec+", replicas: 1", "web:1")
		l.put("StatefulSet", spec+", replicas: 2", "web:2")
		owner := manifestOwner()
		owner.Prefix, owner.Rollback = l.prefix, nil
		l.refusedAt("")(owner.Table(l.store).Rollback(l.Context(), databaseKey, 0))
	})
}

func TestBindNamesAMissingClaim(t *testing.T) {
	inUpgradeLab(t, "", manifestPrefix, func(l *upgradeLab) {
		l.check(l.Pods.Put(l.Context(), "a/p", Pod{Claims: []string{"data"}}))
		_, err := l.Pods.Bind(l.Context(), scheduler.Placement{Pod: scheduler.ParseRef("a/p"), Node: "n1"})
		if !errors.Is(err, raftstore.ErrNotFound) || !strings.HasPrefix(err.Error(), "it waits for the claim a/data") {
			l.Error(err)
		}
	})
}
