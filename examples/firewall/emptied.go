package main

import (
	"bytes"
	"fmt"
	"maps"
	"os"
	"regexp"
	"slices"

	"github.com/clusterparts/clusterparts/examples/internal/manifests"
)

// lineOfSource is what follows the name of the file in manifests.Object.Source.
var lineOfSource = regexp.MustCompile(`:\d+(: .*)?$`)

func fileOf(m manifests.Object) string { return lineOfSource.ReplaceAllString(m.Source, "") }

// rejectEmptiedFiles fails a reload in which a file has lost all its objects: that is what a failed "kubectl get >
// file" leaves, and it would open the pods. A file that is deleted, or has a comment, is empty on purpose.
func (c *invocation) rejectEmptiedFiles(o *objects) error {
	for _, name := range slices.Sorted(maps.Keys(c.loadedFiles)) {
		if o.files[name] {
			continue
		}

		if text, err := os.ReadFile(name); err == nil && !bytes.Contains(text, []byte("#")) {
			return fmt.Errorf("%s is empty; to remove all its objects, leave a comment in it", name)
		}
	}

	c.loadedFiles = o.files
	return nil
}
