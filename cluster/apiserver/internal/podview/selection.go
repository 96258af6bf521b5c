package podview

import (
	"strings"

	"k8s.io/apimachinery/pkg/labels"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	keys "github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/raftstore"
)

// Selection has the rows of the pods that a list of one namespace would find. It does not change.
type Selection struct {
	Pods []*workload.Pod // sorted by name

	prefix, selector string
	revision         raftstore.Revision
	rowKeys          map[string]bool // of Pods
}

// Select is for a caller that asks again and again. A list would keep the object of each pod in memory, and an index of
// the whole cluster's pods. Select reads only the pods that the earlier Selection has, and those that have changed
// since. The earlier Selection may be zero.
func (p *Pods) Select(r kube.Reader, namespace string, selector labels.Selector, earlier Selection) Selection {
	now := Selection{
		prefix:   keys.Pods + namespace + "/",
		selector: selector.String(),
		revision: r.Revision(),
		rowKeys:  map[string]bool{},
	}
	if earlier.prefix != now.prefix || earlier.selector != now.selector || earlier.revision > now.revision {
		earlier = Selection{}
	}

	for row := range r.Range(raftstore.Range{Prefix: now.prefix, KeysOnly: true}) {
		if row.Mod <= earlier.revision && !earlier.rowKeys[row.Key] {
			continue
		}

		s := p.view.readStored(r, kube.ParseName(strings.TrimPrefix(row.Key, keys.Pods)))
		if s != nil && selector.Matches(labels.Set(union(s.metaOfSet().Labels, s.Labels))) {
			now.Pods = append(now.Pods, s.Pod)
			now.rowKeys[row.Key] = true
		}
	}

	return now
}
