package manifest

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"iter"
	"strconv"
	"strings"
)

// YAMLConverter is a result of yamljson.NewConverter. Callers pass it in, so that those who read only JSON do not link
// it.
type YAMLConverter func(yaml []byte) (json []byte, err error)

// Located is an object of a file.
type Located struct {
	Object
	Source string // "web.yaml:12", "all.json:1: items[3]"
}

// Parse yields the objects in YAML or JSON text, which may have several documents and Lists, in any encoding that
// [DecodeText] takes. name is used in Source and in errors. checkKind returns why an object's kind is invalid, or "".
// Each error is a *[SourceError], after which iteration continues.
func Parse(name string, text []byte, toJSON YAMLConverter, checkKind func(TypeMeta) string) iter.Seq2[Located, error] {
	return func(yield func(Located, error) bool) {
		text, err := DecodeText(text)
		if err != nil {
			yield(Located{}, &SourceError{name, Fault{Reason: err.Error()}})
			return
		}

		for d := range splitDocuments(text) {
			for v, err := range d.jsonValues(toJSON) {
				source := fmt.Sprintf("%s:%d", name, v.line)
				if err != nil {
					if !yield(Located{}, &SourceError{source, Fault{Reason: err.Error()}}) {
						return
					}
				} else if !v.yieldObjects(source, checkKind, yield) {
					return
				}
			}
		}
	}
}

// SourceError is a fault of a document or of one of its objects, with the document's location.
type SourceError struct {
	Source string
	Fault
}

func (e *SourceError) Error() string { return e.Source + ": " + e.String() }

func (d document) yieldObjects(source string, checkKind func(TypeMeta) string, yield func(Located, error) bool) bool {
	objects, faults := d.listObjects()
	for _, o := range objects {
		at, fault := source, Fault{Path: "kind", Reason: checkKind(o.TypeMeta)}
		if o.Path != "" {
			at, fault = source+": "+o.Path, fault.Under(o.Path)
		}
		if fault.Reason != "" {
			faults = append(faults, fault)
		} else if !yield(Located{o, at}, nil) {
			return false
		}
	}

	for _, f := range faults {
		if !yield(Located{}, &SourceError{source, f}) {
			return false
		}
	}

	return true
}

// document is one YAML document or JSON value, with the number of its first line.
type document struct {
	text  []byte
	line  int
	items [][]byte // of a List, as JSON, if they were cut out of text
}

// splitDocuments splits text at YAML document markers. YAML forbids these at the start of any content line, so no
// parsing is needed.
func splitDocuments(text []byte) iter.Seq[document] {
	return func(yield func(document) bool) {
		first, start, end, n := 1, 0, 0, 0 // the current document begins in line first, and is text[start:end]
		for line := range bytes.Lines(text) {
			n++
			begins, ends := isDocumentMarker(line, "---"), isDocumentMarker(line, "...")
			if (begins || ends) && !yield(newDocument(text[start:end], first)) {
				return
			}

			switch {
			case begins && len(bytes.TrimSpace(line[3:])) > 0: // "--- {kind: Pod}" is content
				first, start = n, end
			case begins, ends, line[0] == '%' && len(bytes.TrimSpace(text[start:end])) == 0: // or a directive
				first, start = n+1, end+len(line)
			}

			end += len(line)
		}

		yield(newDocument(text[start:], first))
	}
}

// newDocument copies text only if a marker before its content must be blanked.
func newDocument(text []byte, line int) document {
	if isDocumentMarker(text, "---") {
		text = append([]byte("   "), text[3:]...)
	}
	return document{text: text, line: line}
}

func isDocumentMarker(line []byte, m string) bool {
	rest, ok := bytes.CutPrefix(line, []byte(m))
	return ok && (len(rest) == 0 || strings.ContainsRune(" \t\r\n", rune(rest[0])))
}

// jsonValues yields a YAML document as one JSON value, or each value of a JSON stream. Empty and null documents yield
// nothing.
func (d document) jsonValues(toJSON YAMLConverter) iter.Seq2[document, error] {
	return func(yield func(document, error) bool) {
		if t := bytes.TrimSpace(d.text); len(t) == 0 || t[0] != '{' || !d.yieldJSON(yield) {
			d.yieldYAML(toJSON, yield)
		}
	}
}

// yieldJSON yields the values of a document that is entirely JSON. Otherwise it yields nothing and returns false.
func (d document) yieldJSON(yield func(document, error) bool) bool {
	if json.Valid(d.text) { // a Decoder would buffer the whole value
		yield(splitJSONList(document{text: shortenWholeNumbers(bytes.TrimSpace(d.text)), line: d.firstContentLine()}),
			nil)
		return true
	}

	var all []document
	var v json.RawMessage

	dec := json.NewDecoder(bytes.NewReader(d.text))
	line, counted := d.line, 0
	for {
		err := dec.Decode(&v)
		if errors.Is(err, io.EOF) {
			break
		}
		if err != nil {
			return false
		}

		start := int(dec.InputOffset()) - len(v)
		line, counted = line+bytes.Count(d.text[counted:start], []byte("\n")), start
		all = append(all, document{text: shortenWholeNumbers(d.text[start:dec.InputOffset()]), line: line})
	}

	for _, v := range all {
		if !yield(splitJSONList(v), nil) {
			break
		}
	}

	return true
}

func (d document) firstContentLine() int {
	skipped := len(d.text) - len(bytes.TrimLeft(d.text, " \t\r\n"))
	return d.line + bytes.Count(d.text[:skipped], []byte("\n"))
}

func (d document) yieldYAML(toJSON YAMLConverter, yield func(document, error) bool) {
	first := d.firstContentLine()
	if envelope, items, ok := convertYAMLList(d.text, toJSON); ok {
		yield(document{envelope, first, items}, nil)
		return
	}

	text, before := d.text, 0
	if d.line > 1 { // the parser gives no number to its first line
		text, before = append([]byte("\n"), text...), d.line-2
	}

	b, err := toJSON(text)
	if err != nil {
		// Multiple errors come as indented lines below a heading.
		for _, fault := range strings.Split(strings.TrimPrefix(err.Error(), "yaml: unmarshal errors:\n  "), "\n  ") {
			// The faults without a line quote the text, which may be a password that begins with * or {.
			fault = strings.TrimPrefix(fault, "yaml: ")
			if !strings.HasPrefix(fault, "line ") && mayHaveSecret(text) {
				fault = "a value is not valid; put it in quotes"
			}
			if !yield(document{line: first}, errors.New("yaml: "+shiftLines(fault, before))) {
				return
			}
		}

		return
	}

	if string(b) != "null" {
		yield(document{text: b, line: first}, nil)
	}
}

func mayHaveSecret(text []byte) bool {
	for rest, found := text, true; found; {
		_, rest, found = bytes.Cut(rest, []byte("kind"))
		if bytes.HasPrefix(bytes.TrimLeft(rest, "\"': \t"), []byte("Secret")) {
			return true
		}
	}
	return false
}

// shiftLines adds to each number in a fault that has the form "line 3: ".
func shiftLines(fault string, by int) string {
	parts := strings.Split(fault, "line ")
	for i := 1; i < len(parts); i++ {
		number, reason, hasReason := strings.Cut(parts[i], ": ")
		if line, err := strconv.Atoi(number); err == nil && hasReason {
			parts[i] = fmt.Sprintf("%d: %s", line+by, reason)
		}
	}
	return strings.Join(parts, "line ")
}
