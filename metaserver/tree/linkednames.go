package tree

import (
	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
	"agentdrive/metaserver/internal/planner"
	"agentdrive/metaserver/meta"
)

// maxListedNames bounds the records that one change of a file with hard links adds to a history.
const maxListedNames = 64

// PathsOf returns the paths of a file with hard links, at most maxListedNames. The caller must not change the list.
func (f *PathFinder) PathsOf(ino meta.Ino) ([]string, error) {
	if paths, known := f.linked[ino]; known {
		return paths, nil
	}
	places, err := f.head.placesOf(ino)
	if err != nil {
		return nil, err
	}
	var paths []string
	for _, at := range places {
		dir, err := f.pathOfDir(at.Dir)
		if errs.Is(err, errs.NotExist) { // the search for the name of a directory has given up
			f.searched = true
			continue
		} else if err != nil {
			return nil, err
		}
		paths = append(paths, dir+"/"+at.Name)
		f.bytes += len(dir) + len(at.Name)
	}
	f.linked[ino] = paths
	return paths, nil
}

// placesOf returns the first maxListedNames names of a file.
func (s *version) placesOf(ino meta.Ino) (places []planner.Place, _ error) {
	n, err := s.Inode(ino)
	if err != nil {
		return nil, err
	}
	links, err := s.Parents(n)
	for i := 0; i < len(links) && len(places) < maxListedNames && err == nil; i++ {
		var names []string
		names, err = s.namesIn(links[i], *n)
		for _, name := range names {
			places = append(places, planner.Place{Dir: links[i].Dir, Name: name})
		}
	}
	return places[:min(len(places), maxListedNames)], err
}

// namesIn returns the names of a file in one directory. It scans the directory, unless the file's hint leads to its only name there.
func (s *version) namesIn(link planner.Link, n inode) (names []string, _ error) {
	n.Parent = link.Dir
	if link.Names == 1 {
		if name, err := s.HintedName(&n); name != "" || err != nil {
			return []string{name}, err
		}
	}
	prefix := key(prefixEntry, uint64(s.Layer), uint64(link.Dir))
	err := scanRecords(s.v, prefix, kv.PrefixEnd(prefix), func(k []byte, e *entry) bool {
		if e.Ino == n.Ino {
			names = append(names, entryName(k))
		}
		return len(names) < min(int(link.Names), maxListedNames)
	})
	return names, err
}
