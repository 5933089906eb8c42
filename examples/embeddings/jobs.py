"""The jobs: one that embeds a document, and one that runs it for many documents."""

import io

import hearth
import model
import numpy


def embed(document: object, context: hearth.Context) -> numpy.ndarray:
    if not isinstance(document, str):
        raise hearth.PermanentError(f"the document has the type {type(document).__name__}, expected a string")
    return model.embed(document)


async def index(documents: list[str], context: hearth.Context) -> bytes:
    """Returns a .npy file with one row for each document."""
    vectors = []
    # With this job's ID as the key, another attempt reuses the jobs of the previous one.
    async for vector in hearth.aio.map("embed", documents, key=context.id):
        vectors.append(numpy.array(vector, numpy.float32))
        context.progress({"done": len(vectors), "total": len(documents)})
    file = io.BytesIO()
    numpy.save(file, numpy.stack(vectors))
    return file.getvalue()


if __name__ == "__main__":
    hearth.serve({"embed": embed, "index": index})
