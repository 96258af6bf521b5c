package main

import (
	"bytes"
	"cmp"
	"compress/gzip"
	"encoding/csv"
	"errors"
	"fmt"
	"io"
	"os"
	"regexp"
	"slices"
	"strings"

	"github.com/clusterparts/clusterparts/examples/internal/cli"
	"github.com/clusterparts/clusterparts/internal/pasted"
)

// maxTitleLines is how many lines may stand above the header.
const maxTitleLines = 50

var (
	notAlphanumeric = regexp.MustCompile(`[^a-z0-9]+`)
	totalLabel      = regexp.MustCompile(
		`(?i)^(grand |sub)?(totals?|totale|totaal|sum|summe|somme|suma|gesamt|ergebnis|итого|合计|总计|合計):?$`,
	)
)

// tableSchema names the columns by which a header is recognized.
type tableSchema struct {
	key     string   // required: the row's name
	amounts []string // 0 if the column is missing
}

// table is a CSV file as spreadsheets save it.
type table struct {
	tableSchema
	path       string
	separator  rune
	header     []string // normalized
	headerLine int
	rows       []tableRow
	notes      []string // what was assumed or left out
	err        error    // the first invalid row or cell
}

type tableRow struct {
	*table
	line  int
	cells []string
}

// readTable reads a file that is optionally gzip-compressed.
func readTable(path string, schema tableSchema) (*table, error) {
	text, err := os.ReadFile(path)
	if err != nil {
		return nil, err
	}
	text, err = unpackText(text)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", path, err)
	}
	return parseTable(path, text, schema)
}

func unpackText(data []byte) ([]byte, error) {
	switch {
	case bytes.HasPrefix(data, []byte("PK\x03\x04")):
		return nil, errors.New("is a workbook or a zip archive: save the sheet as CSV")
	case bytes.HasPrefix(data, []byte("\x1f\x8b")):
		z, err := gzip.NewReader(bytes.NewReader(data))
		if err != nil {
			return nil, err
		}
		data, err = io.ReadAll(z)
		if err != nil {
			return nil, err
		}
	}

	return cli.DecodeText(data)
}

func parseTable(path string, text []byte, schema tableSchema) (*table, error) {
	t := &table{tableSchema: schema, path: path}
	body := t.findHeader(text)
	switch {
	case len(bytes.TrimSpace(text)) == 0:
		t.failAt(1, "the file is empty")
	case !t.hasColumn(t.key):
		t.failAt(max(t.headerLine, 1), "no column %q: want a header like %s,%s",
			t.key, t.key, strings.Join(t.amounts, ","))
	default:
		t.noteMissingColumns(t.amounts...)
		t.readRows(body)
		t.dropTotalRow()
	}

	if len(t.rows) == 0 {
		t.failAt(t.headerLine, "no rows below the header")
	}

	return t, t.err
}

func (t *table) failAt(line int, format string, args ...any) {
	if t.err == nil {
		t.err = fmt.Errorf("%s:%d: %s", t.path, line, fmt.Sprintf(format, args...))
	}
}

func (t *table) noteAt(line int, note string) {
	t.notes = append(t.notes, fmt.Sprintf("%s:%d: %s", t.path, line, note))
}

func (t *table) hasColumn(name string) bool { return slices.Contains(t.header, name) }

func (t *table) noteMissingColumns(names ...string) {
	if missing := slices.DeleteFunc(slices.Clone(names), t.hasColumn); len(missing) > 0 {
		t.noteAt(t.headerLine, "no column "+strings.Join(missing, ", ")+": taken as 0")
	}
}

func newCSVReader(text []byte, separator rune) *csv.Reader {
	r := csv.NewReader(bytes.NewReader(text))
	// Trimming tabs would drop empty cells.
	r.Comma, r.FieldsPerRecord, r.TrimLeadingSpace = separator, -1, separator != '\t'
	return r
}

// findHeader picks the line and the separator that yield the most known columns, and returns the text below that line.
func (t *table) findHeader(text []byte) (body []byte) {
	most := 0
	for number := 1; number <= maxTitleLines && len(text) > 0 && most <= len(t.amounts); number++ {
		var line []byte
		line, text, _ = bytes.Cut(text, []byte("\n"))
		for _, separator := range ",;\t" {
			names, _ := newCSVReader(line, separator).Read() // a title need not be CSV
			known := 0
			for i, name := range names {
				names[i] = joinWords(name, "_")
				if names[i] == t.key || slices.Contains(t.amounts, names[i]) {
					known++
				}
			}

			if known > most {
				most, t.header, t.headerLine, t.separator, body = known, names, number, separator, text
			}
		}
	}

	return body
}

// joinWords reduces s to its ASCII letters and digits, in lower case, with a separator between words.
func joinWords(s, separator string) string {
	return strings.Trim(notAlphanumeric.ReplaceAllString(strings.ToLower(s), separator), separator)
}

// readRows skips empty rows and the end of a Markdown code block.
func (t *table) readRows(body []byte) {
	in := newCSVReader(body, t.separator)
	for {
		cells, err := in.Read()
		if syntax, ok := errors.AsType[*csv.ParseError](err); ok {
			t.failAt(t.headerLine+syntax.StartLine, "%v", syntax.Err)
		}

		if err != nil {
			return
		}

		for i := range cells {
			cells[i] = strings.TrimSpace(cells[i])
		}

		if content := strings.Join(cells, ""); strings.Trim(content, "`~") != "" {
			line, _ := in.FieldPos(0)
			t.rows = append(t.rows, tableRow{t, t.headerLine + line, cells})
		}
	}
}

// dropTotalRow removes a last row that is labeled as a total. Sums alone do not tell: one node can be as large as the
// others.
func (t *table) dropTotalRow() {
	if len(t.rows) < 2 {
		return
	}

	above, last := t.rows[:len(t.rows)-1], t.rows[len(t.rows)-1]
	switch sums := last.isSumOf(above); {
	case last.hasTotalLabel() || sums && last.textCell(t.key) == "":
		t.rows = above
		t.noteAt(last.line, "skipped as a total")
	case sums && len(above) > 1:
		t.noteAt(last.line, "counted, although it is the sum of the rows above: if it is a total, name it Total")
	}
}

func (r tableRow) hasTotalLabel() bool {
	return totalLabel.MatchString(cmp.Or(r.textCell(r.key), r.cells[0]))
}

func (r tableRow) isSumOf(rows []tableRow) bool {
	for _, column := range r.amounts {
		// numberCell reports errors, in the order of the lines.
		rest, _ := parseWholeNumber(r.textCell(column), r.separator)
		for _, o := range rows {
			n, _ := parseWholeNumber(o.textCell(column), r.separator)
			rest -= n
			if rest < 0 {
				break
			}
		}

		if rest != 0 {
			return false
		}
	}

	return true
}

// checkedKey returns the row's name, and fails unless this is a complete row of data.
func (r tableRow) checkedKey() string {
	key := r.textCell(r.key)
	switch n := len(r.cells); {
	case n > len(r.header) || cmp.Or(r.header[n:]...) != "":
		r.failAt(r.line, "%d cells, but the header has %d", n, len(r.header))
	case r.hasTotalLabel():
		r.failAt(r.line, "a total between the rows: remove it")
	case key == "":
		r.failAt(r.line, "%s is empty: every row below the header needs a name", r.key)
	}

	return key
}

// textCell returns "" for a missing column.
func (r tableRow) textCell(column string) string {
	i := slices.Index(r.header, column)
	if i < 0 || i >= len(r.cells) {
		return ""
	}
	if slices.Contains(r.header[i+1:], column) {
		r.failAt(r.headerLine, "two columns are named %s", column)
	}
	return r.cells[i]
}

// numberCell returns 0 for a missing column. An empty cell is an error.
func (r tableRow) numberCell(column string) int64 {
	if !r.hasColumn(column) {
		return 0
	}

	n, err := parseWholeNumber(r.textCell(column), r.separator)
	if err != nil {
		cause := pasted.Blame(r.textCell(column), func(cell string) bool {
			_, err := parseWholeNumber(cell, r.separator)
			return err == nil
		})
		r.failAt(r.line, "%s: %s", column, cmp.Or(cause, err.Error()))
	}

	return n
}

// eventTime returns 0 for an empty cell, by which a trace says that the event never happened.
func (r tableRow) eventTime(column string) int64 {
	if r.textCell(column) == "" {
		return 0
	}
	return r.numberCell(column)
}
