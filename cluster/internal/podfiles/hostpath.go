package podfiles

import (
	"errors"
	"fmt"
	"io/fs"
	"os"

	"github.com/clusterparts/clusterparts/cluster/workload"
)

var hostPathTypes = map[string]fs.FileMode{
	"DirectoryOrCreate": fs.ModeDir, "Directory": fs.ModeDir, "FileOrCreate": 0, "File": 0, "Socket": fs.ModeSocket,
	"CharDevice": fs.ModeDevice | fs.ModeCharDevice, "BlockDevice": fs.ModeDevice,
}

// PrepareHostPath checks what is at a volume's HostPath, or makes it.
func PrepareHostPath(v workload.Volume) error {
	info, err := os.Stat(v.HostPath)
	switch missing := errors.Is(err, fs.ErrNotExist); {
	case missing && (v.HostPathType == "" || v.HostPathType == "DirectoryOrCreate"):
		return os.MkdirAll(v.HostPath, 0o755)
	case missing && v.HostPathType == "FileOrCreate":
		return os.WriteFile(v.HostPath, nil, 0o644)
	case err == nil && v.HostPathType != "" && info.Mode().Type() != hostPathTypes[v.HostPathType]:
		return fmt.Errorf("%s is not of the type %s", v.HostPath, v.HostPathType)
	}

	return err
}
