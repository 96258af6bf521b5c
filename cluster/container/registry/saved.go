package registry

import (
	"context"
	"encoding/json"
	"errors"
	"maps"
	"strings"

	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/raftstore"
)

// A pod uses the tag of its save from before the image exists, and trades the tag for the image's digest in one write.
// So an image of a saved pod that has no user is never needed again: its pod is gone, has a later save, or was
// restarted meanwhile.

// findPendingSave returns the tag under which the pod of a row is being saved, if the tag's repository is wanted.
func (s usesSearch) findPendingSave(row []byte) []imageName {
	if !schema.MayMention(row, string(workload.Save)) {
		return nil
	}

	var p workload.Pod
	if json.Unmarshal(row, &p) != nil || p.Status.Stop != workload.Save {
		return nil
	}

	name, _ := parseTarget(schema.SaveName(p.Key(), p.Status.Created, p.Status.Placement)) // it is valid
	if _, isWanted := s.byRepository[name.repository]; !isWanted {
		return nil
	}
	return []imageName{name}
}

// collectSaves removes such images with their tags. The repositories must have been read before the call.
func (s *sweeper) collectSaves(ctx context.Context, all map[string]*contents) error {
	saves := maps.Clone(all)
	maps.DeleteFunc(saves, func(name string, c *contents) bool {
		return !strings.HasPrefix(name, schema.SavedPods) || c.isDamaged
	})
	if err := s.addUses(ctx, saves); err != nil {
		return err
	}

	var removed []*storedManifest
	var errs []error
	for _, c := range saves {
		for _, m := range c.manifests {
			if len(c.usersOf(m)) > 0 {
				continue
			}

			gone, err := s.deleteImages(ctx, deletion{c.repository, c.uses, false, m.chooseIfUnchanged})
			removed, errs = append(removed, gone...), append(errs, err)
		}
	}

	s.releaseBlobs(ctx, removed)
	return errors.Join(errs...)
}

// chooseIfUnchanged is a deletion.choose.
func (m *storedManifest) chooseIfUnchanged(
	_ *raftstore.Tx, c *contents, _ func(*storedManifest) bool,
) ([]*storedManifest, error) {
	if now := c.manifests[m.id]; now != nil && now.revision == m.revision {
		return []*storedManifest{now}, nil
	}
	return nil, nil
}
