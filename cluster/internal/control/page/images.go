package page

import (
	"slices"
	"strings"

	"github.com/clusterparts/clusterparts/cluster/workload"
)

// pageImage counts the pods that have an image, and have not finished.
type pageImage struct {
	Name  string `json:"name"`
	Pods  int    `json:"pods"`
	Ready int    `json:"ready"`

	lastPod string // the key of the one that was counted last
}

// countImages counts a pod once for each of its images.
func countImages(counts map[string]*pageImage, p *listedPod) {
	if p.state == podFailed || p.state == podSucceeded {
		return
	}

	add := func(image string) {
		count := counts[image]
		if count == nil {
			count = &pageImage{Name: clipText(image)}
			counts[image] = count
		}
		if count.lastPod == p.key {
			return
		}

		count.lastPod = p.key
		count.Pods++
		if p.state == podReady {
			count.Ready++
		}
	}

	add(p.pod.Image)
	for _, containers := range [...][]workload.Container{p.pod.Init, p.pod.Containers} {
		for i := range containers {
			add(containers[i].Image)
		}
	}
}

// showsImages needs a login: an application's Run may take anything for an image.
func (q query) showsImages() bool { return q.kind == "" && q.hasLogin && q.mayList(podResource) }

func describeImages(q query, c *census) pageList[pageImage] {
	if !q.showsImages() {
		return forbiddenList[pageImage]()
	}

	all := make([]pageImage, 0, len(c.images))
	for image, count := range c.images {
		if image != "" {
			all = append(all, *count)
		}
	}

	slices.SortFunc(all, func(a, b pageImage) int { return strings.Compare(a.Name, b.Name) })
	return newPageList(len(all), keepUrgent(all, maxShownImages, func(i pageImage) bool { return i.Ready < i.Pods }))
}
