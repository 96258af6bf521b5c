package volume

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/atomicfile"
)

// Record is a node's copy of the row of a volume that it stores, or of a CSI volume that it may have mounted. It is in
// the volume's directory. After a restore it is newer than the row.
type Record struct {
	Version int    `json:"version"`
	Cluster string `json:"cluster"`        // the store's, which a restore changes
	Boot    string `json:"boot,omitempty"` // of a CSI volume: the boot of its mounts
	// Volume has only the node's own attachment.
	Volume workload.PersistentVolume `json:"volume"`
}

const (
	recordFile    = "volume.json"
	recordVersion = 1
)

// Attachment is zero unless it is a CSI volume.
func (r Record) Attachment() (own workload.VolumeAttachment) {
	if len(r.Volume.Status.Attachments) > 0 {
		own = r.Volume.Status.Attachments[0]
	}
	return own
}

// ReadRecord returns fs.ErrNotExist also for a damaged record, which is what a crash of the machine can leave.
func ReadRecord(dir string) (r Record, err error) {
	data, err := os.ReadFile(filepath.Join(dir, recordFile))
	if err != nil {
		return r, err
	}

	switch err := json.Unmarshal(data, &r); {
	case r.Version > recordVersion:
		return Record{}, fmt.Errorf("%s has format version %d, and this program reads %d",
			dir, r.Version, recordVersion)
	case err != nil || r.Volume.Name == "":
		return Record{}, fs.ErrNotExist
	}

	return r, nil
}

// WriteRecord needs no room on the disk if the record is as before.
func WriteRecord(dir string, r Record) error {
	r.Version, r.Volume.Status.Message = recordVersion, ""
	data, err := json.Marshal(r)
	path := filepath.Join(dir, recordFile)
	if before, _ := os.ReadFile(path); err != nil || bytes.Equal(before, data) {
		return err
	}
	return atomicfile.Write(path, data)
}
