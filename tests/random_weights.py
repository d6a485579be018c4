"""Small, randomly initialized stand-ins for pretrained networks."""


def make_dinov2(num_layers=2, channels=64):
    """Build a DINOv2 model with position embeddings for 4 x 4 patches."""
    from transformers import Dinov2Config, Dinov2Model  # takes seconds to import

    config = Dinov2Config(
        hidden_size=channels,
        num_hidden_layers=num_layers,
        num_attention_heads=channels // 64,
        patch_size=14,
        image_size=4 * 14,
    )
    return Dinov2Model(config).eval()
