package cli

import (
	"fmt"
	"os"

	"github.com/clusterparts/clusterparts/internal/manifest"
)

// ReadText reads a file and applies [DecodeText].
func ReadText(path string) ([]byte, error) {
	text, err := os.ReadFile(path)
	if err != nil {
		return nil, err
	}
	text, err = DecodeText(text)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", path, err)
	}
	return text, nil
}

// DecodeText is [manifest.DecodeText], which suits any text file.
func DecodeText(text []byte) ([]byte, error) { return manifest.DecodeText(text) }
