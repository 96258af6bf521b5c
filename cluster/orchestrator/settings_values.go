package orchestrator

import (
	"errors"
	"strings"
	"time"

	"github.com/clusterparts/clusterparts/scheduler"
)

// byteSize is a setting in Kubernetes' notation, such as 10Mi or 1G, or a number of bytes.
type byteSize int64

func (b *byteSize) UnmarshalJSON(data []byte) error {
	if string(data) == "null" {
		return nil
	}

	bytes, err := scheduler.ParseQuantity("memory", strings.Trim(string(data), `"`))
	if bytes < 0 {
		return errors.New("a size must not be negative")
	}

	*b = byteSize(bytes)
	return err
}

// duration is a setting in Go's notation, such as 30s or 6h.
type duration time.Duration

func (d *duration) UnmarshalText(text []byte) error {
	parsed, err := time.ParseDuration(string(text))
	*d = duration(parsed)
	return err
}
