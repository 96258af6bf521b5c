package orchestrator

import (
	"fmt"
	"os"
	"path/filepath"
	"runtime"

	"github.com/clusterparts/clusterparts/cluster/csi"
)

const defaultKubeletDir = "/var/lib/kubelet"

// kubeletDirSetting is the directory that the pods of drivers and plugins expect of a kubelet, or "off".
type kubeletDirSetting string

func (s *kubeletDirSetting) check() error {
	dir := string(*s)
	if dir != "" && dir != "off" && (csi.Config{KubeletDir: dir}).Validate() != nil {
		return fmt.Errorf(`kubeletDir: is %.80q; must be an absolute path below the root, or "off"`, dir)
	}
	return nil
}

// path returns "" if the node is to have no such directory.
func (s kubeletDirSetting) path() string {
	switch {
	case s == "off":
		return ""
	case s != "":
		return filepath.Clean(string(s))
	case runtime.GOOS != "linux" || os.Geteuid() != 0:
		return ""
	}

	return defaultKubeletDir
}
