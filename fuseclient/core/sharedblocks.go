package core

// packer collects the data of small files that are published at the same time
// into shared blocks.
type packer struct {
	parts []*part
	bytes int
	files []*file
}

// publishAged starts to publish the data that is older than DirtyAge. If there
// is any, it includes data of half that age, so that more files share a block.
func (wb *writeBack) publishAged() {
	var k packer
	age := wb.c.cfg.DirtyAge
	for e := wb.buf.aged.Front(); e != nil; e = wb.buf.aged.Front() {
		f := e.Value.(*file)
		if f.dirtySince+age > wb.c.now {
			break
		}
		switch {
		case f.unlinkedAndClosed():
			f.dirtySince = wb.c.now
			wb.buf.aged.MoveToBack(e)
		default:
			age = wb.c.cfg.DirtyAge / 2
			wb.publishShared(f, &k)
		}
	}
	wb.uploadShared(&k)
	for _, f := range k.files {
		wb.advance(f)
	}
}

// publishShared is startPublish for a file whose data may share a block with
// other files. A block is shared only if all its Writes can be logged together
// as soon as it is durable.
func (wb *writeBack) publishShared(f *file, k *packer) {
	free := f.loggedParts == len(f.parts)
	before := f.dirty.cost()
	var blocks []*part
	for _, p := range wb.makeParts(f, f.dirty.takeAll(), before, lazyInline) {
		if p.upload != nil {
			blocks = append(blocks, p)
		}
	}
	if free && len(blocks) == 1 && blocks[0].bytes <= wb.c.cfg.BlockSize/4 {
		if k.bytes+blocks[0].bytes > wb.c.cfg.BlockSize {
			wb.uploadShared(k)
		}
		k.parts = append(k.parts, blocks[0])
		k.bytes += blocks[0].bytes
	} else {
		for _, p := range blocks {
			wb.uploadParts(p.upload)
		}
	}
	k.files = append(k.files, f)
}

// uploadShared stores the collected parts as one block.
func (wb *writeBack) uploadShared(k *packer) {
	if len(k.parts) == 0 {
		return
	}
	b := k.parts[0].upload
	if len(k.parts) > 1 {
		b = &upload{parts: k.parts, data: make([]byte, 0, k.bytes)}
		for _, p := range k.parts {
			base := len(b.data)
			b.data = append(b.data, p.upload.data...)
			for i := range p.spans {
				s := &p.spans[i]
				s.blockOff += uint32(base)
				end := int(s.blockOff) + len(s.data)
				s.data = b.data[s.blockOff:end:end]
			}
			p.upload = b
		}
	}
	wb.uploadParts(b)
	k.parts, k.bytes = nil, 0
}
