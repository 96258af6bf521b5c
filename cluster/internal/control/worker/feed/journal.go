package feed

import (
	"bufio"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"slices"
	"strings"
	"sync"

	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/internal/atomicfile"
	"github.com/clusterparts/clusterparts/raftstore"
)

// Journal keeps a share in a file: a line with a JournalHeader, the share as it once was, and the updates since. Each
// is written before it is applied, so after a crash of the program the file knows of all that the node has done. After
// one of the machine it ends at an earlier update. It is safe for concurrent use.
type Journal struct {
	// WasCutShort means that the file ended within an update, or was damaged from there on.
	WasCutShort bool

	path        string
	share       *Share
	keepSecrets bool

	mu      sync.Mutex // held across I/O, which must keep the order of the updates
	header  JournalHeader
	room    int // bytes that may be appended before the file is written anew; 0 if it cannot be continued
	failure error
}

// JournalHeader is what a worker remembers besides its rows.
type JournalHeader struct {
	Version    int      `json:"version"`
	Cluster    string   `json:"cluster"`              // the ID of the store whose revisions the rows have
	Namespaces []string `json:"namespaces,omitempty"` // that the worker has asked for
}

const journalVersion = 1

// OpenJournal loads a file into an empty share, as far as it is whole. With the path "" nothing is kept.
// Errors: raftstore.ErrVersion, and those of opening a file that exists.
func OpenJournal(path string, share *Share, keepSecrets bool) (*Journal, error) {
	j := &Journal{path: path, share: share, keepSecrets: keepSecrets}
	f, err := os.Open(path)
	if errors.Is(err, fs.ErrNotExist) {
		return j, nil
	} else if err != nil {
		return nil, fmt.Errorf("cluster: reading the worker's saved share: %w", err)
	}
	defer f.Close()

	r := bufio.NewReader(f)
	line, _ := r.ReadBytes('\n')
	if err = json.Unmarshal(line, &j.header); j.header.Version > journalVersion {
		return nil, fmt.Errorf("cluster: %s has format version %d, and this program reads %d: %w",
			path, j.header.Version, journalVersion, raftstore.ErrVersion)
	}

	for err == nil {
		if _, end := r.Peek(1); errors.Is(end, io.EOF) {
			return j, nil
		}
		var u Update
		u, _, err = ReadUpdate(r)
		if err == nil {
			share.Apply(u)
		}
	}

	j.WasCutShort = true
	return j, nil
}

// Header returns the latest.
func (j *Journal) Header() JournalHeader {
	j.mu.Lock()
	defer j.mu.Unlock()
	return j.header
}

// ChangeHeader writes the file anew, unless the share has had no update.
func (j *Journal) ChangeHeader(change func(*JournalHeader)) {
	j.mu.Lock()
	defer j.mu.Unlock()
	change(&j.header)
	j.room = 0
	if j.path != "" && j.share.Revision() > 0 {
		j.writeUpdate(Update{Revision: j.share.Revision()})
	}
}

// Apply writes an update and gives it to the share. The latter happens in any case: see Repair.
func (j *Journal) Apply(u Update) {
	j.mu.Lock()
	defer j.mu.Unlock()
	if j.path != "" && j.failure == nil && (len(u.Rows) > 0 || u.Replaced != 0 || j.room == 0) {
		j.writeUpdate(u)
	}
	j.share.Apply(u)
}

// Repair writes the file anew if it has missed an update, as on a full disk. It returns why it is still out of date.
func (j *Journal) Repair() error {
	j.mu.Lock()
	defer j.mu.Unlock()
	if j.failure != nil {
		j.writeUpdate(Update{Revision: j.share.Revision()})
	}
	return j.failure
}

// writeUpdate needs mu.
func (j *Journal) writeUpdate(u Update) {
	data := j.encodeForDisk(u)
	j.room -= len(data)
	if j.room > 0 && appendToFile(j.path, data) == nil {
		return
	}
	if j.share.Revision() > 0 {
		data = append(j.encodeForDisk(j.share.Whole()), data...)
	}

	j.header.Version = journalVersion
	line, _ := json.Marshal(j.header) // plain fields
	j.room = max(2*len(data), 1<<20)

	j.failure = atomicfile.WriteSynced(j.path, slices.Concat(line, []byte("\n"), data))
	if j.failure != nil {
		j.room = 0
	}
}

func (j *Journal) encodeForDisk(u Update) []byte {
	u.Rows = slices.Clone(u.Rows)
	for i, r := range u.Rows {
		if !j.keepSecrets && len(r.Value) > 0 && strings.HasPrefix(r.Key, schema.Secrets) {
			u.Rows[i].Value = []byte(lockedSecret)
		}
	}
	return u.Encode()
}

func appendToFile(path string, data []byte) error {
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_APPEND, 0)
	if err != nil {
		return err
	}
	_, err = f.Write(data)
	return errors.Join(err, f.Close())
}
