package page

import (
	"maps"
	"slices"
	"strings"

	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/sorting"
)

// pageImage counts the pods that have an image, and have not finished.
type pageImage struct {
	Name  string `json:"name"`
	Pods  int    `json:"pods"`
	Ready int    `json:"ready"`
}

type imageKey struct{ namespace, image string }

// countImages takes pods that are not packed.
func countImages(pods []listedPod) map[imageKey]*pageImage {
	counts := map[imageKey]*pageImage{}
	var images []string
	for _, p := range pods {
		images = append(images[:0], p.Image)
		for _, containers := range [...][]workload.Container{p.Init, p.Containers} {
			for i := range containers {
				images = append(images, containers[i].Image)
			}
		}

		for i, image := range images {
			if image == "" || p.state == "Failed" || p.state == "Succeeded" || slices.Contains(images[:i], image) {
				continue
			}

			count := counts[imageKey{p.Namespace, image}]
			if count == nil {
				count = &pageImage{}
				counts[imageKey{p.Namespace, image}] = count
			}

			count.Pods++
			if p.state == "Ready" {
				count.Ready++
			}
		}
	}

	return counts
}

// describeImages needs a login: an application's Run may take anything for an image.
func (s *snapshot) describeImages(q query) pageList[pageImage] {
	if !q.hasLogin || !q.mayList(podResource) {
		return forbiddenList[pageImage]()
	}

	sums := map[string]pageImage{}
	for key, count := range s.images {
		if sum := sums[key.image]; q.covers(key.namespace) {
			sums[key.image] = pageImage{clipText(key.image), sum.Pods + count.Pods, sum.Ready + count.Ready}
		}
	}

	all := slices.Collect(maps.Values(sums))
	sorting.Func(all, func(a, b pageImage) int { return strings.Compare(a.Name, b.Name) })
	return newPageList(len(all), keepUrgent(all, maxShownImages, func(i pageImage) bool { return i.Ready < i.Pods }))
}
