package ingress

import (
	"bytes"
	"crypto/aes"
	"crypto/cipher"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"strings"

	"github.com/clusterparts/clusterparts/internal/atomicfile"
	"github.com/clusterparts/clusterparts/internal/platform"
)

const (
	savedVersion = 1
	// savedHeader is the file's first line, with the version and the SHA-256 of the rest. The rest is a savedBody.
	savedHeader = "clusterparts gateway routes %d %x\n"
)

type savedBody struct {
	Rows rows `json:"rows"`
	// HasSecrets says that the snapshot has Secrets that are not in Rows. Sealed has them, unless there was no key: the
	// JSON of their rows in AES-256-GCM, after the nonce.
	HasSecrets bool   `json:"hasSecrets,omitempty"`
	Sealed     []byte `json:"sealed,omitempty"`
}

// savedFile has a node's last snapshot. The file is only a copy, so a node that cannot read it waits for the cluster.
type savedFile struct {
	path string
	// key returns the 32 bytes that encrypt the Secrets, or nil to leave the Secrets out. It is called only if there
	// are Secrets.
	key func() []byte
	// isPlain saves the Secrets like all other rows.
	isPlain bool
}

// load returns nil if there is no file. isComplete is false if the snapshot lacks its Secrets.
func (f savedFile) load() (s *snapshot, isComplete bool, err error) {
	data, err := os.ReadFile(f.path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, false, nil
	}
	if err != nil {
		return nil, false, err
	}

	s, isComplete, err = f.decode(data)
	if err != nil {
		return nil, false, fmt.Errorf("reading %s: %w", f.path, err)
	}

	return s, isComplete, nil
}

func (f savedFile) decode(data []byte) (s *snapshot, isComplete bool, err error) {
	header, rest, _ := bytes.Cut(data, []byte("\n"))

	var version int
	var sum []byte
	_, _ = fmt.Sscanf(string(header)+"\n", savedHeader, &version, &sum) // the checks follow
	if version > savedVersion {
		return nil, false, fmt.Errorf("it has the format version %d; this program reads version %d",
			version, savedVersion)
	}

	var body savedBody
	want := sha256.Sum256(rest)
	if version != savedVersion || !bytes.Equal(sum, want[:]) || json.Unmarshal(rest, &body) != nil || body.Rows == nil {
		return nil, false, errors.New("it is damaged")
	}

	if !body.HasSecrets {
		return &snapshot{rows: body.Rows}, true, nil
	}

	secrets := unseal(f.key(), body.Sealed)
	maps.Copy(body.Rows, secrets)
	return &snapshot{rows: body.Rows}, secrets != nil, nil
}

func (f savedFile) encode(s *snapshot) ([]byte, error) {
	body, secrets := savedBody{Rows: rows{}}, rows{}
	for key, value := range s.rows {
		if strings.HasPrefix(key, secretRows) && !f.isPlain {
			secrets[key] = value
		} else {
			body.Rows[key] = value
		}
	}

	if len(secrets) > 0 {
		body.HasSecrets = true
		body.Sealed = seal(f.key(), secrets)
	}

	data, err := json.Marshal(body)
	if err != nil {
		return nil, fmt.Errorf("encoding the routes: %w", err)
	}

	return append(fmt.Appendf(nil, savedHeader, savedVersion, sha256.Sum256(data)), data...), nil
}

// newCipher returns nil without a key.
func newCipher(key []byte) cipher.AEAD {
	block, err := aes.NewCipher(key)
	if err != nil {
		return nil
	}

	aead, _ := cipher.NewGCMWithRandomNonce(block) // it takes any block of package aes
	return aead
}

// seal returns nil without a key.
func seal(key []byte, secrets rows) []byte {
	aead := newCipher(key)
	if aead == nil {
		return nil
	}

	plain, _ := json.Marshal(secrets) // the rows are JSON
	return aead.Seal(nil, nil, plain, nil)
}

// unseal returns nil without the right key.
func unseal(key, sealed []byte) (secrets rows) {
	aead := newCipher(key)
	if aead == nil {
		return nil
	}

	plain, err := aead.Open(nil, nil, sealed, nil)
	if err != nil || json.Unmarshal(plain, &secrets) != nil {
		return nil
	}

	return secrets
}

// save replaces the file. After an error or a power cut, the file has the old snapshot or the new one.
func (f savedFile) save(s *snapshot) error {
	data, err := f.encode(s)
	if err != nil {
		return err
	}

	dir := filepath.Dir(f.path)
	if err := os.Mkdir(dir, 0o700); err != nil && !errors.Is(err, fs.ErrExist) {
		return err
	}

	if err := atomicfile.WriteSynced(f.path, data); err != nil {
		return err
	}

	// The directory itself may be new.
	return atomicfile.SyncDir(filepath.Dir(dir))
}

func (f savedFile) newPath() string { return atomicfile.DraftOf(f.path) }

func (f savedFile) remove() error {
	return errors.Join(platform.RemoveAll(f.path), platform.RemoveAll(f.newPath()))
}
