package main

import (
	"errors"
	"fmt"
	"math"
	"regexp"
	"strconv"
	"strings"
)

// numberBits leaves room to convert MiB to bytes.
const numberBits = 39

var (
	groupedOrDecimal = regexp.MustCompile(`^[1-9]\d{0,2}[.,]\d{3}$`)
	decimalNumber    = regexp.MustCompile(`^\+?\d+([.,]\d*)?([eE][+-]?\d+)?$`)
	// One submatch has the digits and their separators. A fraction can only be zeros, after the other mark.
	groupedNumber = regexp.MustCompile(`^(?:([1-9]\d{0,2}(?:,\d{2,3})*,\d{3})(?:\.0+)?` +
		`|([1-9]\d{0,2}(?:\.\d{3})+)(?:,0+)?` +
		`|([1-9]\d{0,2}(?:[\p{Zs}'’]\d{3})+)(?:[.,]0+)?)$`)
)

// parseWholeNumber reads a cell of a table with the given field separator. "64.000" is an error, because it is 64 in
// some locales and 64000 in others. So is "64,000", except between commas: locales with a decimal comma use another
// separator.
func parseWholeNumber(cell string, separator rune) (int64, error) {
	if n, err := strconv.ParseUint(cell, 10, numberBits); err == nil {
		return int64(n), nil
	}

	plain := ""
	switch groups := groupedNumber.FindStringSubmatch(cell); {
	case cell == "":
		return 0, errors.New("is empty: write 0 for none")
	case groupedOrDecimal.MatchString(cell) && !strings.ContainsRune(cell, separator):
		return 0, fmt.Errorf("%q has either a thousands separator or decimals: save the numbers without both", cell)
	case groups != nil:
		plain = joinWords(strings.Join(groups[1:], ""), "")
	case decimalNumber.MatchString(cell):
		plain = strings.Replace(cell, ",", ".", 1)
	}

	n, err := strconv.ParseFloat(plain, 64)
	if err != nil || n >= 1<<numberBits {
		return 0, fmt.Errorf("%q is not a number from 0 to 2^%d", cell, numberBits)
	}
	if n != math.Trunc(n) {
		return 0, fmt.Errorf("%q is not a whole number", cell)
	}

	return int64(n), nil
}
