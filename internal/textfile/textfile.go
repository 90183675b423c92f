// Package textfile reads the text that users save: UTF-8, or UTF-16 with a byte order mark, as Windows PowerShell writes it.
package textfile

import (
	"fmt"
	"io"
	"os"

	"golang.org/x/text/encoding/unicode"
	"golang.org/x/text/transform"
)

// NewReader returns the text of in as UTF-8, without a byte order mark. It passes invalid UTF-8 on unchanged.
func NewReader(in io.Reader) io.Reader {
	return transform.NewReader(in, unicode.BOMOverride(transform.Nop))
}

// ReadAll returns the text of in, or an error with the name as soon as that text exceeds maxMiB. The limit keeps a wrong
// path, such as /dev/zero, from exhausting memory.
func ReadAll(in io.Reader, name string, maxMiB int) ([]byte, error) {
	text, err := io.ReadAll(io.LimitReader(NewReader(in), int64(maxMiB)<<20+1))
	if err != nil {
		return nil, err
	}
	if len(text) > maxMiB<<20 {
		return nil, fmt.Errorf("%s is larger than %d MiB", name, maxMiB)
	}
	return text, nil
}

// ReadFile is ReadAll for the file at path.
func ReadFile(path string, maxMiB int) ([]byte, error) {
	file, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer file.Close()
	return ReadAll(file, path, maxMiB)
}
