package workload

import (
	"encoding/json"
	"testing"
)

func withSizeLimit(limit string) string {
	return manifestText("Deployment", "", "volumes: [{name: v, emptyDir: {sizeLimit: "+limit+"}}]",
		"image: web, volumeMounts: [{name: v, mountPath: /v}]")
}

func TestReadingASizeLimitOnDiskReplacesNoPod(t *testing.T) {
	inUpgradeLab(t, "a set", manifestPrefix, func(l *upgradeLab) {
		put := func(read readFunc, limit string) []Pod {
			s, err := read(yamlToJSON(l, withSizeLimit(limit)))
			l.check(nil, err)
			l.check(l.Sets.Put(l.Context(), "default/web", s))
			return l.settle()
		}

		l.leadWith(FromManifest)
		pods := put(func(data json.RawMessage) (Set, error) {
			s, err := readAsThird(data)
			s.Pod.Volumes = []Volume{{Name: "v"}}
			return s, err
		}, "1Mi")

		put(FromManifest, "1Mi")
		l.expectKept("the same manifest", pods)

		put(FromManifest, "2Mi")
		if p := l.expectReplaced("another limit", pods)[0]; p.Volumes[0].SizeLimit != 2<<20 {
			l.Errorf("the volumes are %+v", p.Volumes)
		}
	})
}

func TestStoredSizeLimitThatIsNoQuantityStaysUnread(t *testing.T) {
	for _, limit := range []string{"much", "-1", "[1]"} {
		if _, err := FromManifest(yamlToJSON(t, withSizeLimit(limit))); err != nil {
			t.Error(limit, err)
		}
	}
}
