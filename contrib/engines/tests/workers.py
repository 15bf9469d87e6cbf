"""Extensions of vLLM's workers. Imported, they have linear layers compute with the kernel that they have under Godwit."""

from godwit_engines.for_vllm.adapter import GodwitWorker, _plain_gemm

_plain_gemm()


class Plain:
    """Without Godwit."""


class Copying(GodwitWorker):
    """Has a whole image of the weights ready, and copies it into them: what others pause for."""

    def image(self) -> None:
        self._image = [(p.data, p.data.clone()) for p in self.model_runner.model.parameters()]

    def copy(self) -> int:
        """Bytes."""
        for live, image in self._image:
            live.copy_(image)
        return sum(image.nbytes for _, image in self._image)
