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

// rejectEmptiedFiles fails if a file has lost all its objects: that is what a failed "kubectl get > file" leaves, and
// it would open the pods. A file that is deleted, or has a comment, is empty on purpose. The rules outlive the process,
// so a file among the paths must not be empty at the start either.
func (c *invocation) rejectEmptiedFiles(o *objects, paths []string) error {
	names := slices.Sorted(maps.Keys(c.loadedFiles))
	for _, path := range paths {
		if info, err := os.Stat(path); err == nil && info.Mode().IsRegular() && info.Size() == 0 {
			names = append(names, path)
		}
	}

	for _, name := range names {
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
