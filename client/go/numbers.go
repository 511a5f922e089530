package anabranch

import (
	"bytes"
	"encoding/json"
	"errors"
	"iter"
	"strconv"
	"strings"
)

var errRounded = errors.New("a float would round one of its numbers; declare that field as json.Number")

// checkDigits fails if v, which was decoded from text, has one of its numbers in rounded form.
func checkDigits(text []byte, v any) error {
	var rounded []float64
	for number := range numbersIn(text) {
		if isInexact(number) {
			rounded = append(rounded, floatOf(printed(number, 64)), floatOf(printed(number, 32)))
		}
	}
	if len(rounded) == 0 {
		return nil
	}
	// Encoding finds the floats in v. A type that cannot be encoded has rules of its own.
	encoded, _ := json.Marshal(v)
	// The text may also have the rounded number itself.
	read, written := countFloats(encoded), countFloats(text)
	for _, each := range rounded {
		if read[each] > written[each] {
			return errRounded
		}
	}
	return nil
}

// countFloats counts the numbers that a float64 holds, by their values.
func countFloats(text []byte) map[float64]int {
	counts := map[float64]int{}
	for number := range numbersIn(text) {
		if !isInexact(number) {
			counts[floatOf(string(number))]++
		}
	}
	return counts
}

// numbersIn yields the numbers of valid JSON. The tokens of a json.Decoder would cost more than the decoding itself.
func numbersIn(text []byte) iter.Seq[[]byte] {
	return func(yield func([]byte) bool) {
		for at := 0; at < len(text); at++ {
			switch c := text[at]; {
			case c == '"':
				for at++; text[at] != '"'; at++ {
					if text[at] == '\\' {
						at++
					}
				}
			case c == '-', '0' <= c && c <= '9':
				start := at
				for at < len(text) && strings.IndexByte("0123456789.eE+-", text[at]) >= 0 {
					at++
				}
				if !yield(text[start:at]) {
					return
				}
			}
		}
	}
}

// isInexact reports whether a float64 would print as another value. That is not so for 0.1, 1e3 or 50.00.
func isInexact(number []byte) bool {
	// A float64 keeps 15 digits, unless an exponent takes them out of its range.
	if len(number) <= 15 && !bytes.ContainsAny(number, "eE") {
		return false
	}
	return digitsOf(printed(number, 64)) != digitsOf(string(number))
}

// printed returns a number as a float of this size prints it. A number that is too large becomes an infinity.
func printed(number []byte, bits int) string {
	float, _ := strconv.ParseFloat(string(number), bits)
	return strconv.FormatFloat(float, 'e', -1, bits)
}

func floatOf(number string) float64 {
	float, _ := strconv.ParseFloat(number, 64)
	return float
}

// digitsOf returns the significant digits of a number.
func digitsOf(number string) string {
	mantissa, _, _ := strings.Cut(strings.ToLower(number), "e")
	return strings.Trim(strings.Replace(mantissa, ".", "", 1), "-0")
}
