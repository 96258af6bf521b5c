package workload

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/scheduler"
)

// placeUserOfClaim places the pod default/p on n1 as far as it can, and returns the status of the claim default/a.
func (l *upgradeLab) placeUserOfClaim() ClaimStatus {
	time.Sleep(time.Minute) // for the binder
	l.Pods.Bind(l.Context(), scheduler.Placement{Pod: scheduler.ParseRef("default/p"), Node: "n1"})

	row, err := l.Claims.Get(l.Context(), "default/a")
	l.check(row.Revision, err)
	return row.Value.Status
}

func TestClaimWaitsForItsVolumeOrClass(t *testing.T) {
	volumeOf := func(class string) func(*upgradeLab) {
		return func(l *upgradeLab) {
			l.check(l.PersistentVolumes.Put(l.Context(), "v", PersistentVolume{Class: class, Size: 1, Path: "/v"}))
		}
	}
	addClass := func(l *upgradeLab) { l.check(l.StorageClasses.Put(l.Context(), "gp2", StorageClass{})) }

	for name, c := range map[string]struct {
		class, advice string
		cure          func(*upgradeLab)
		want          ClaimStatus
	}{
		"no class": {NoClass, "create one", volumeOf(""), ClaimStatus{Volume: "v", Class: NoClass}},
		"volume":   {"gp2", DirectoryDriver, volumeOf("gp2"), ClaimStatus{Volume: "v", Class: "gp2"}},
		"class":    {"gp2", DirectoryDriver, addClass, ClaimStatus{Node: "n1", New: true, Class: "gp2"}},
	} {
		for _, profile := range []string{"", "second"} {
			inUpgradeLab(t, name+profile, manifestPrefix, func(l *upgradeLab) {
				l.leadWith(FromManifest)
				l.check(l.Pods.Put(l.Context(), "default/p", Pod{Claims: []string{"a"}, Profile: profile}))
				l.check(l.Claims.Put(l.Context(), "default/a", Claim{Class: c.class}))
				if s := l.placeUserOfClaim(); s.Node != "" || s.New || !strings.Contains(s.Message, c.advice) {
					l.Fatalf("at first the claim has %+v", s)
				}

				c.cure(l)
				if s := l.placeUserOfClaim(); s != c.want {
					l.Errorf("the claim has %+v; want %+v", s, c.want)
				}
			})
		}
	}
}

func TestClaimThatNamesABoundVolumeDoesNotGetIt(t *testing.T) {
	inUpgradeLab(t, "named", manifestPrefix, func(l *upgradeLab) {
		l.leadWith(FromManifest)
		l.check(l.PersistentVolumes.Put(l.Context(), "v", PersistentVolume{Size: 1, Path: "/v"}))
		l.check(l.Claims.Put(l.Context(), "default/first", Claim{Volume: "v"}))
		time.Sleep(time.Minute) // for the binder

		l.check(l.Pods.Put(l.Context(), "default/p", Pod{Claims: []string{"a"}}))
		l.check(l.Claims.Put(l.Context(), "default/a", Claim{Volume: "v"}))
		if s := l.placeUserOfClaim(); s.Volume != "" || !strings.Contains(s.Message, "default/first") {
			l.Errorf("the second claim has %+v", s)
		}
	})
}

func TestClaimWithoutAClassGetsNoVolumeOfNoClass(t *testing.T) {
	for name, c := range map[string]struct {
		claim    Claim
		replaced bool
		want     string // the class of its directory, or "" if it waits
	}{
		"built-in default": {want: schema.DirectoryClass},
		"selector":         {claim: Claim{Selector: "!a"}},
		"no default":       {replaced: true},
	} {
		inUpgradeLab(t, name, manifestPrefix, func(l *upgradeLab) {
			ctx := l.Context()
			l.leadWith(FromManifest)
			if c.replaced {
				l.check(l.StorageClasses.Put(ctx, schema.DirectoryClass, StorageClass{}))
			}
			l.check(l.PersistentVolumes.Put(ctx, "private", PersistentVolume{Size: 1, Path: "/v"}))
			l.check(l.Claims.Put(ctx, "default/a", c.claim))
			l.check(l.Pods.Put(ctx, "default/p", Pod{Claims: []string{"a"}}))

			s := l.placeUserOfClaim()
			if s.Volume != "" || s.Class != c.want || (s.Node == "") != (c.want == "") {
				l.Errorf("the claim has %+v", s)
			}
		})
	}
}

func TestStoredClaimKeepsItsDirectoryOrItsPromise(t *testing.T) {
	const row = `{"namespace":"default","name":"a","class":%q,"status":%s}`
	for _, class := range []string{"", NoClass, "gp2"} {
		for _, status := range []string{`{"new":true}`, `{"node":"n1"}`} {
			inUpgradeLab(t, class+status, manifestPrefix, func(l *upgradeLab) {
				ctx := l.Context()
				l.check(l.store.Put(ctx, claimPrefix+"default/a", fmt.Appendf(nil, row, class, status)))
				l.leadWith(FromManifest)
				l.check(l.Claims.Put(ctx, "default/a", Claim{Class: class, Size: 1}))

				volume := PersistentVolume{Class: strings.TrimPrefix(class, NoClass), Size: 1, Path: "/v"}
				l.check(l.PersistentVolumes.Put(ctx, "v", volume))
				l.check(l.StorageClasses.Put(ctx, "gp2", StorageClass{Provisioner: "a.test/disks", Default: true}))
				l.check(l.Pods.Put(ctx, "default/p", Pod{Claims: []string{"a"}, Profile: "second"}))
				if s := l.placeUserOfClaim(); s.Node != "n1" {
					l.Errorf("the claim has %+v", s)
				}
			})
		}
	}
}
