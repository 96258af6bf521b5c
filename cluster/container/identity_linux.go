package container

import (
	"path"
	"strings"

	"github.com/clusterparts/clusterparts/cluster/container/image"
	"github.com/clusterparts/clusterparts/cluster/container/internal/cgroup"
	"github.com/clusterparts/clusterparts/cluster/runner"
)

// nameByDigest returns REPOSITORY@DIGEST, as Kubernetes shows an image's ID.
func nameByDigest(img image.Image) string {
	repository, _, _ := strings.Cut(img.Name, "@")
	if colon := strings.LastIndexByte(repository, ':'); colon > strings.LastIndexByte(repository, '/') {
		repository = repository[:colon]
	}
	return repository + "@" + img.Digest
}

// identify describes the recorded run, which is in that cgroup.
func (c *containerRun) identify(group cgroup.Path) runner.Identity {
	id := runner.Identity{ImageID: c.record.ImageID, Cgroup: string(group)}
	if parent := path.Dir(id.Cgroup); path.Base(parent) == c.id { // an earlier release made no cgroup for the pod
		id.PodCgroup = parent
	}
	return id
}
