package podpipe

import "strings"

const (
	shownBytes = 512
	// A variable has at most 128 KiB, and one that is cut could not be hidden.
	keptBytes = 128<<10 + shownBytes
)

// Head is a writer that keeps the beginning of a command's output, for the command's error. The zero value works. Head
// is not safe for concurrent use.
type Head struct{ text []byte }

// Write never fails.
func (h *Head) Write(p []byte) (int, error) {
	room := keptBytes - len(h.text)
	h.text = append(h.text, p[:min(len(p), room)]...)
	return len(p), nil
}

// Excerpt returns at most 512 bytes of the output, after hide has taken the pod's secrets out.
func (h *Head) Excerpt(hide func(string) string) string {
	text := hide(strings.TrimSpace(string(h.text)))
	return text[:min(len(text), shownBytes)]
}
