package archive

import (
	"archive/tar"
	"bytes"
	"errors"
	"fmt"
	"io"
	"os"

	"golang.org/x/sys/unix"
)

const (
	tarBlock = 512
	// maxRanges keeps the map of a sparse file within the 1 MiB that archive/tar reads.
	maxRanges = 25_000
)

type dataRange struct{ offset, length int64 }

func hasHoles(f *os.File, size int64) bool {
	hole, err := f.Seek(0, unix.SEEK_HOLE)
	return err == nil && hole < size
}

// dataRanges returns ranges that cover the data of a file. The last one ends at size.
func dataRanges(f *os.File, size int64) (ranges []dataRange, err error) {
	var end int64
	for len(ranges) < maxRanges {
		start, err := f.Seek(end, unix.SEEK_DATA)
		if errors.Is(err, unix.ENXIO) || start >= size {
			return append(ranges, dataRange{size, 0}), nil
		} else if err != nil {
			return nil, err
		}
		if end, err = f.Seek(start, unix.SEEK_HOLE); err != nil {
			return nil, err
		}
		end = min(end, size)
		ranges = append(ranges, dataRange{start, end - start})
	}
	return append(ranges, dataRange{end, size - end}), nil
}

// addSparse writes a file in GNU's sparse format 1.0, which archive/tar can only read:
// the content is a map of the ranges, then their data.
func (w *Writer) addSparse(f *os.File, h *tar.Header) error {
	ranges, err := dataRanges(f, h.Size)
	if err != nil {
		return err
	}
	rangeMap, dataSize := fmt.Appendln(nil, len(ranges)), int64(0)
	var data []io.Reader
	for _, r := range ranges {
		rangeMap = fmt.Appendf(rangeMap, "%d\n%d\n", r.offset, r.length)
		data = append(data, io.NewSectionReader(f, r.offset, r.length))
		dataSize += r.length
	}
	rangeMap = append(rangeMap, padding(int64(len(rangeMap)))...)
	header, err := sparseHeader(h, int64(len(rangeMap))+dataSize)
	if err != nil {
		return err
	}
	if err := w.tar.Flush(); err != nil {
		return err
	}
	if _, err := w.out.Write(append(header, rangeMap...)); err != nil {
		return err
	}
	if _, err := io.CopyN(w.out, io.MultiReader(data...), dataSize); err != nil {
		return fmt.Errorf("copy %s: %w", f.Name(), err)
	}
	_, err = w.out.Write(padding(dataSize))
	return err
}

// sparseHeader encodes the format's records under other names and renames them, because
// archive/tar would drop them. They sort before all others, and no checksum covers them.
func sparseHeader(h *tar.Header, storedSize int64) ([]byte, error) {
	const prefix, placeholder = "GNU.sparse.", "GNU_sparse."
	records := map[string]string{"major": "1", "minor": "0", "realsize": fmt.Sprint(h.Size)}
	for key, value := range records {
		h.PAXRecords[placeholder+key] = value
	}
	h.Size = storedSize
	var encoded bytes.Buffer
	if err := tar.NewWriter(&encoded).WriteHeader(h); err != nil {
		return nil, err
	}
	body := encoded.Bytes()[tarBlock:]
	copy(body, bytes.Replace(body, []byte(placeholder), []byte(prefix), len(records)))
	return encoded.Bytes(), nil
}

func padding(size int64) []byte { return zeroBlock[:-size&(tarBlock-1)] }
