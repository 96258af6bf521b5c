package setview

import (
	"cmp"
	"context"
	"regexp"
	"strings"

	appsv1 "k8s.io/api/apps/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/labels"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/storage"
	keys "github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/raftstore"
)

// LabelClaims gives the claims of StatefulSets the labels of their templates and selectors, which their rows cannot
// hold. Users find them by these after the set has gone. It runs until ctx ends or it fails.
func (v *Views) LabelClaims(ctx context.Context, store *raftstore.Store) error {
	for ev, err := range store.Watch(ctx, raftstore.Range{Prefix: keys.Claims, KeysOnly: true}, raftstore.Local()) {
		if err == nil && ev.Op == clusterparts.Put && claimOfOrdinal.MatchString(ev.Key) {
			_, err = store.Update(ctx, func(tx *raftstore.Tx) error {
				v.labelClaim(kube.TxReader{Tx: tx}, ev.Key)
				return nil
			})
		}
		if err != nil {
			return err
		}
	}

	return clusterparts.ErrWatchEnded
}

var claimOfOrdinal = regexp.MustCompile(`([^/]+-[^/]+)-\d+$`)

func (v *Views) labelClaim(r kube.TxReader, key string) {
	name := kube.ParseName(strings.TrimPrefix(key, keys.Claims))
	row, exists := r.Get(key)

	side := storage.ReadSide(r, row, name)
	if _, hasManifest := r.Get(keys.ObjectKey(key)); !exists || hasManifest || len(side.Metadata.Labels) > 0 {
		return
	}

	words := strings.Split(claimOfOrdinal.FindStringSubmatch(key)[1], "-")
	for i := 1; i < len(words); i++ { // both the template's name and the set's may have dashes
		s := &source{
			kind: v.statefulSets,
			name: kube.Name{Namespace: name.Namespace, Name: strings.Join(words[i:], "-")},
		}
		s.row, _ = s.findRows(r, s.name) // without its status, whose changes would fail the transaction

		set := kube.As[appsv1.StatefulSet](s.decodeRow(s.row.Value))
		if set == nil || set.Spec.Selector == nil {
			continue
		}

		for _, t := range set.Spec.VolumeClaimTemplates {
			wanted := labels.Merge(t.Labels, set.Spec.Selector.MatchLabels)
			if t.Name == strings.Join(words[:i], "-") && len(wanted) > 0 {
				meta := &side.Metadata
				meta.Labels = wanted
				meta.Annotations = labels.Merge(t.Annotations, meta.Annotations)
				meta.CreationTimestamp = cmp.Or(meta.CreationTimestamp, metav1.Now())
				side.PutTx(r.Tx, key)
				return
			}
		}
	}
}
